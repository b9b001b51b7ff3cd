//! Where `starling node` finds an invitation: in a flag, a file or the environment.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use starling_transport::invitation::{BadInvitation, Invitation, TEXT_BYTES_MAX};

use crate::failure::Failure;

/// Unlike a command's arguments, its environment is hidden from the machine's other users.
pub(crate) const VARIABLE: &str = "STARLING_INVITE";

// The text is not parsed by clap, whose errors would quote it.
#[derive(Debug, clap::Args)]
pub(crate) struct InvitationArgs {
    /// Join with the text that `starling invite` printed; the node then listens on all addresses. Ignored once
    /// it has accepted the invitation. Other users can read a command line, so prefer the variable [env: STARLING_INVITE]
    #[arg(long, value_name = "TEXT")]
    invite: Option<String>,
    /// Read the invitation from a file. A peer that has joined starts even if the file is missing or empty
    #[arg(long, value_name = "FILE", conflicts_with = "invite")]
    invite_file: Option<PathBuf>,
}

impl InvitationArgs {
    /// The `--invite-file`, if it is missing or empty, as a secret may be once it has been used.
    pub(super) fn removed_file(&self) -> Option<&Path> {
        self.invite_file.as_deref().filter(|path| match path.metadata() {
            // A pipe has no length.
            Ok(about) => about.is_file() && about.len() == 0,
            Err(error) => error.kind() == ErrorKind::NotFound,
        })
    }

    pub(super) fn read(&self) -> Result<Option<Invitation>, Failure> {
        let (source, text) = match (&self.invite, &self.invite_file, std::env::var(VARIABLE)) {
            (Some(text), ..) => ("--invite", text.clone()),
            (None, Some(path), _) => ("--invite-file", read_start(path)?),
            (None, None, Ok(text)) if !text.is_empty() => (VARIABLE, text),
            _ => return Ok(None),
        };
        parse(source, &text).map(Some).map_err(|failure| match failure {
            Failure::Usage(message) if Path::new(&text).is_file() => {
                Failure::Usage(format!("{message}. For a file, use --invite-file"))
            }
            failure => failure,
        })
    }
}

pub(crate) fn parse(source: &str, text: &str) -> Result<Invitation, Failure> {
    text.parse().map_err(|error: BadInvitation| Failure::Usage(format!("{source}: {error}")))
}

pub(crate) fn read_start(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(TEXT_BYTES_MAX as u64).read_to_end(&mut bytes)).map_err(
        |error| Failure::Failed(format!("cannot read the invitation in {}: {error}", path.display())),
    )?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
