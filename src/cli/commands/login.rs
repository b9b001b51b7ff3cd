//! `starling login`: gets a client's key into a cluster's access list, and saves how to connect.

use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use starling_core::access::Kind;
use starling_node::join;
use starling_transport::access::from_rights;
use starling_transport::authority::{Issued, config_directory};
use starling_transport::client_file::{ClientFile, FILE_NAME};
use starling_transport::invitation::Application;
use starling_transport::{Identity, small_file};

use super::node::invitation::{VARIABLE, parse, read_start};
use crate::args::connector::LOGIN_KEY_FILE;
use crate::failure::{CommandResult, Failure};
use crate::{output, private};

const FILES: [&str; 3] = ["ca.pem", "login.pem", LOGIN_KEY_FILE];

/// Connect this machine to a cluster of peers, as a client
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run `starling invite --client NAME` on a peer first. This command writes login.key, login.pem, ca.pem and \
client.toml into the configuration directory: ~/.config/starling, or STARLING_CONFIG_DIR. Other commands then \
use them.

Examples:
  STARLING_INVITE=TEXT starling login

  # A second cluster
  STARLING_CONFIG_DIR=~/shop STARLING_INVITE=TEXT starling login")]
pub(crate) struct LoginArgs {
    /// The text that `starling invite --client` printed; - reads it from stdin. Other users can read a command line,
    /// so prefer the variable [env: STARLING_INVITE]
    text: Option<String>,
    /// Overwrite an earlier login, or any other client.toml
    #[arg(long)]
    replace: bool,
}

impl LoginArgs {
    pub(crate) fn run(self) -> CommandResult {
        let invitation = match (self.text.as_deref(), std::env::var(VARIABLE)) {
            (Some("-"), _) => parse("login", &read_start(Path::new("/dev/stdin"))?)?,
            (Some(text), _) => parse("login", text)?,
            (None, Ok(text)) if !text.is_empty() => parse(VARIABLE, &text)?,
            (None, _) => {
                return Err(Failure::Usage(
                    "no invitation: run `starling invite --client NAME` on a peer, and paste the line that it prints"
                        .to_owned(),
                ));
            }
        };
        let folder = config_directory().map_err(Failure::failed)?;
        let file = folder.join(FILE_NAME);
        if file.exists() && !self.replace {
            return Err(Failure::Failed(format!(
                "{} already names a cluster: add --replace, or set STARLING_CONFIG_DIR to another directory",
                file.display()
            )));
        }
        private::create_dir(&folder)?;
        let application = Application { is_client: true, ..Application::default() };
        let (key, welcome, inviter) =
            join::apply(&invitation, application, &folder).map_err(Failure::failed)?;
        let rights = if let Kind::Client(rights) = &welcome.grant.kind { from_rights(rights) } else { None };
        let (role, scope) = rights.ok_or_else(|| Failure::failed("the inviter did not list a client"))?;
        let identity = Identity::client(role, &welcome.grant.name).map_err(Failure::failed)?;
        let Issued { ca, chain, key } =
            Issued::self_signed(welcome.ca, key, &identity, &scope).map_err(Failure::failed)?;
        for (name, text) in FILES.into_iter().zip([ca, chain, key]) {
            small_file::replace(&folder, name, &text).map_err(Failure::Failed)?;
        }
        ClientFile::new(&welcome.seeds, Some(FILES.map(PathBuf::from)))
            .save(&folder)
            .map_err(Failure::Failed)?;
        join::remove_pending_keys(&folder);
        block_on(inviter.confirm());
        output::line(&format!("logged in as {identity}; the credentials are in {}", folder.display()));
        Ok(())
    }
}
