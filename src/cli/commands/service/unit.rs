//! The text of a peer's systemd unit; see systemd.service(5) and systemd.syntax(7).

use std::path::{Path, PathBuf};

use starling_node::peer::LastStart;
use starling_server::config::LogFormat;
use starling_transport::authority::CONFIG_DIR_VARIABLE;

use crate::commands::node::SHARED_SETTINGS_VARIABLE;
use crate::failure::Failure;

pub(super) struct Unit {
    pub(super) program: PathBuf,
    pub(super) data: PathBuf,
    pub(super) start: LastStart,
    /// The user and group ids to run as, unless they are those of the service manager.
    pub(super) owner: Option<(u32, u32)>,
    pub(super) is_system: bool,
}

impl Unit {
    pub(super) fn text(&self) -> Result<String, Failure> {
        let mut lines = format!("ExecStart={}\n", self.command()?);
        if let Some((user, group)) = self.owner {
            lines += &format!("User={user}\nGroup={group}\n");
        }
        let LastStart { config_directory, shared_settings, working_directory, .. } = &self.start;
        for (name, value) in
            [(CONFIG_DIR_VARIABLE, config_directory), (SHARED_SETTINGS_VARIABLE, shared_settings)]
        {
            if let Some(value) = value {
                lines += &format!("Environment={}\n", quoted(&format!("{name}={value}"))?);
            }
        }
        if let Some(directory) = working_directory {
            // This setting has no quotes, so the slash protects a final space or backslash. With `-`, it may be missing.
            lines += &format!("WorkingDirectory=-{}/\n", escaped(directory.trim_end_matches('/'))?);
        }
        let target = if self.is_system { "multi-user" } else { "default" };
        Ok(format!(
            "[Unit]\nDescription=Starling peer\nStartLimitIntervalSec=0\n\n\
             [Service]\nType=exec\n{lines}SyslogIdentifier=starling\n\
             Restart=always\nRestartSec=2s\n# The peer exits with this code once it has been removed.\n\
             RestartPreventExitStatus=3\nTimeoutStopSec=30s\nNoNewPrivileges=yes\nUMask=0077\n\n\
             [Install]\nWantedBy={target}.target\n"
        ))
    }

    fn command(&self) -> Result<String, Failure> {
        let (program, LastStart { config, log, log_format, .. }) = (text_of(&self.program)?, &self.start);
        // systemd refuses these characters in the path of the executable, but not in an argument.
        let mut command = match program.contains(['"', '\'', '\\', '$']) {
            true => format!("/bin/sh -c {} sh {} node", argument("exec \"$@\"")?, argument(program)?),
            false => format!("{} node", quoted(program)?),
        };
        let log_format = log_format.map(|format| match format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        });
        let data = Some(text_of(&self.data)?);
        for (flag, value) in [
            ("data", data),
            ("config", config.as_deref()),
            ("log", log.as_deref()),
            ("log-format", log_format),
        ] {
            if let Some(value) = value {
                command += &format!(" --{flag} {}", argument(value)?);
            }
        }
        Ok(command)
    }
}

fn text_of(path: &Path) -> Result<&str, Failure> {
    path.to_str().ok_or_else(|| cannot_name(path))
}

fn argument(text: &str) -> Result<String, Failure> {
    quoted(&text.replace('$', "$$"))
}

fn quoted(text: &str) -> Result<String, Failure> {
    Ok(format!("\"{}\"", escaped(text)?.replace('\\', "\\\\").replace('"', "\\\"")))
}

fn escaped(text: &str) -> Result<String, Failure> {
    // The replacement character marks a path that was not UTF-8 when the peer recorded it.
    match text.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER) {
        true => Err(cannot_name(text)),
        false => Ok(text.replace('%', "%%")),
    }
}

fn cannot_name(what: impl std::fmt::Debug) -> Failure {
    Failure::Failed(format!("a systemd unit cannot name {what:?}: use a path of printable UTF-8 characters"))
}
