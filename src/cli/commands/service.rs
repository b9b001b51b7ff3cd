//! `starling service`: runs this machine's peer under systemd.

mod unit;

use std::env;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use starling_node::peer::{SETTINGS_FILE, knows_cluster, last_start};
use starling_transport::authority::config_directory;
use starling_transport::saved_clusters::is_running;
use starling_transport::small_file;

use self::unit::Unit;
use crate::args::local_path::local_path;
use crate::args::saved_clusters;
use crate::failure::{CommandResult, Failure};
use crate::{output, private};

const UNIT: &str = "starling-peer.service";

/// Run this machine's peer as a systemd service
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The unit is starling-peer.service: a user unit, or a system unit for root. Start the peer once with \
`starling node --new` or an invitation, and stop it, before you install the service. The service runs it as the \
owner of its data directory, and with the --config and log flags of that start.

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
        let unit = unit(&data, is_root)?;
        let text = unit.text()?;
        if dry_run {
            text.lines().for_each(output::line);
            return Ok(());
        }
        if is_running(&data) {
            return Err(Failure::failed(
                "the peer is running: stop it first, so that the service can start it",
            ));
        }
        if let Some((user, _)) = unit.owner.filter(|(user, _)| run("id", &[&user.to_string()]).is_err()) {
            return Err(Failure::Failed(format!(
                "{} belongs to user {user}, who has no account, so systemd cannot run the peer: create the account, or \
                 change the directory's owner",
                data.display()
            )));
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
        // Opening the directory may create files, which must not belong to another user.
        knows_cluster(data) || is_own(data) && data.join(SETTINGS_FILE).exists() && !is_outside()
    };
    data.filter(has_joined).ok_or_else(|| {
        Failure::failed(
            "there is no peer that has joined a cluster: first run `starling node --new`, or the command that `starling invite` prints",
        )
    })
}

/// Describes the service of the peer in `data`.
fn unit(data: &Path, is_root: bool) -> Result<Unit, Failure> {
    let (about, mut start) =
        (data.metadata().map_err(Failure::failed)?, last_start(data).map_err(Failure::failed)?);
    let is_own = is_own(data);
    if !is_own && !is_root {
        return Err(Failure::Failed(format!(
            "{} belongs to another user: run this command as that user, or as root",
            data.display()
        )));
    }
    if let Some(file) = start.config.as_ref().filter(|file| !Path::new(file).is_file()) {
        return Err(Failure::Failed(format!(
            "the peer last ran with --config {file}, which is not a file now, so nothing was installed. Start the peer \
             once with the settings that the service should have"
        )));
    }
    if is_own && start.config_directory.is_none() {
        let directory = absolute(config_directory().map_err(Failure::failed)?).map_err(Failure::failed)?;
        start.config_directory = Some(directory.to_string_lossy().into_owned());
    }
    let owner = (!is_own).then(|| (about.uid(), about.gid()));
    Ok(Unit { program: program()?, data: data.to_owned(), start, owner, is_system: is_root })
}

fn is_own(data: &Path) -> bool {
    data.metadata().is_ok_and(|about| about.uid() == rustix::process::geteuid().as_raw())
}

/// The path of this binary. Package managers keep each release in a directory of its own, and move a symbolic link at an
/// upgrade, so this prefers a link: the one that was run, or one in `PATH`.
fn program() -> Result<PathBuf, Failure> {
    let real = env::current_exe().and_then(|path| path.canonicalize()).map_err(Failure::failed)?;
    let typed = PathBuf::from(env::args_os().next().unwrap_or_default());
    let (name, search) = (typed.file_name().unwrap_or_default(), env::var_os("PATH").unwrap_or_default());
    let in_path = env::split_paths(&search).map(|folder| folder.join(name));
    let mut candidates = (typed != name).then(|| typed.clone()).into_iter().chain(in_path).flat_map(absolute);
    let link =
        candidates.find(|path| *path != real && path.canonicalize().is_ok_and(|target| target == real));
    let Some(link) = link else { return Ok(real) };
    // The unit must not depend on the directory in which this command runs.
    let start = link.ancestors().find(|start| start.ends_with(".."));
    let resolved =
        start.and_then(|start| Some(start.canonicalize().ok()?.join(link.strip_prefix(start).ok()?)));
    Ok(resolved.unwrap_or(link))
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
