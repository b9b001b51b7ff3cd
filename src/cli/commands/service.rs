//! `starling service`: runs this machine's peer under systemd.

use std::path::{Path, PathBuf};
use std::process::Command;

use starling_node::peer::SETTINGS_FILE;
use starling_transport::authority::{CONFIG_DIR_VARIABLE, config_directory};
use starling_transport::saved_clusters::is_running;
use starling_transport::small_file;

use crate::args::local_path::local_path;
use crate::args::saved_clusters;
use crate::failure::{CommandResult, Failure};
use crate::{output, private};

const UNIT: &str = "starling-peer.service";

/// Run this machine's peer as a systemd service
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The unit is starling-peer.service: a user unit, or a system unit for root. Start the peer once with \
`starling node --new` or an invitation, and stop it, before you install the service.

Examples:
  starling service install
  journalctl --user -u starling-peer
  starling service uninstall")]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// Install and start the service, which then starts at boot
    Install {
        /// The peer's data directory [default: the one that `starling node` uses]
        #[arg(long, value_name = "DIR", value_parser = local_path())]
        data: Option<PathBuf>,
        /// Print the unit and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Stop and remove the service. The data stays
    Uninstall,
}

impl ServiceArgs {
    pub(crate) fn run(self) -> CommandResult {
        let is_root = rustix::process::geteuid().is_root();
        let folder = match is_root {
            true => PathBuf::from("/etc/systemd/system"),
            false => etcetera::BaseStrategy::config_dir(
                &etcetera::choose_base_strategy().map_err(Failure::failed)?,
            )
            .join("systemd/user"),
        };
        let systemctl =
            |words: &[&str]| run("systemctl", &[if is_root { &[][..] } else { &["--user"] }, words].concat());
        let (data, dry_run) = match self.what {
            What::Install { data, dry_run } => (joined_peer(data)?, dry_run),
            What::Uninstall if !folder.join(UNIT).exists() => {
                return Err(Failure::Failed(format!("there is no {UNIT} in {}", folder.display())));
            }
            What::Uninstall => {
                systemctl(&["disable", "--now", UNIT])?;
                std::fs::remove_file(folder.join(UNIT)).map_err(Failure::failed)?;
                systemctl(&["daemon-reload"])?;
                output::line(&format!(
                    "removed {UNIT}; the peer's data is unchanged, and `starling node` starts it"
                ));
                return Ok(());
            }
        };
        let program = std::env::current_exe().map_err(Failure::failed)?;
        let config = config_directory()
            .map_err(Failure::failed)
            .and_then(|path| std::path::absolute(path).map_err(Failure::failed))?;
        let text = unit(&program, &data, &config, is_root)?;
        if dry_run {
            text.lines().for_each(output::line);
            return Ok(());
        }
        if is_running(&data) {
            return Err(Failure::failed(
                "the peer is running: stop it first, so that the service can start it",
            ));
        }
        // This fails, before anything is written, if systemd does not run.
        systemctl(&["daemon-reload"])?;
        private::create_dir(&folder)?;
        small_file::replace(&folder, UNIT, &text).map_err(Failure::Failed)?;
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", "--now", UNIT])?;
        output::line(&format!("installed and started {}", folder.join(UNIT).display()));
        if !is_root && run("loginctl", &["--no-ask-password", "enable-linger"]).is_err() {
            eprintln!(
                "warning: the peer stops when you log out, unless you run `sudo loginctl enable-linger $USER`"
            );
        }
        Ok(())
    }
}

/// The absolute path of the directory of a peer that has a cluster. The service must never have to create or join one.
fn joined_peer(data: Option<PathBuf>) -> Result<PathBuf, Failure> {
    let data = match data {
        Some(data) => Some(data),
        None => saved_clusters::load()?.own_peer().map_err(Failure::Failed)?.map(Path::to_owned),
    };
    let data = data.and_then(|data| data.canonicalize().ok());
    let has_joined = |data: &PathBuf| {
        let is_outside =
            || starling_server::stored_identity(data).is_ok_and(|(_, cluster)| cluster.is_none());
        data.join(SETTINGS_FILE).exists() && !is_outside()
    };
    data.filter(has_joined).ok_or_else(|| {
        Failure::failed(
            "there is no peer that has joined a cluster: first run `starling node --new`, or the command that `starling invite` prints",
        )
    })
}

fn unit(program: &Path, data: &Path, config: &Path, is_root: bool) -> Result<String, Failure> {
    let (program, data) = (quoted("", program)?, quoted("", data)?.replace('$', "$$"));
    let config = quoted(&format!("{CONFIG_DIR_VARIABLE}="), config)?;
    let target = if is_root { "multi-user" } else { "default" };
    Ok(format!(
        "[Unit]\nDescription=Starling peer\nStartLimitIntervalSec=0\n\n\
         [Service]\nType=exec\nExecStart={program} node --data {data}\nEnvironment={config}\n\
         Restart=always\nRestartSec=2s\n# The peer exits with this code once it has been removed.\n\
         RestartPreventExitStatus=3\nTimeoutStopSec=30s\nNoNewPrivileges=yes\nUMask=0077\n\n\
         [Install]\nWantedBy={target}.target\n"
    ))
}

/// One word of a unit file; see systemd.syntax(7).
fn quoted(prefix: &str, path: &Path) -> Result<String, Failure> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    let text =
        text.ok_or_else(|| Failure::Failed(format!("a systemd unit cannot name the path {path:?}")))?;
    Ok(format!("\"{prefix}{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%")))
}

fn run(program: &str, words: &[&str]) -> CommandResult {
    let problem = match Command::new(program).args(words).output() {
        Ok(ran) if ran.status.success() => return Ok(()),
        Ok(ran) => String::from_utf8_lossy(&ran.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::Failed(format!(
        "`{program} {}` failed: {problem}. Without systemd, have your service manager run `starling node`",
        words.join(" ")
    )))
}
