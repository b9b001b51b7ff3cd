//! `starling login`: gets a client's key into a cluster's access list, and saves how to connect.

use std::path::Path;

use futures_lite::future::block_on;
use starling_core::access::Kind;
use starling_node::join;
use starling_transport::Identity;
use starling_transport::access::from_rights;
use starling_transport::authority::{Issued, config_directory};
use starling_transport::client_file::ClientFile;
use starling_transport::invitation::Application;

use super::node::invitation::{VARIABLE, parse, read_start};
use crate::args::saved_clusters;
use crate::failure::{CommandResult, Failure};
use crate::{output, private};

/// Connect this machine to a cluster of peers, as a client
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run `starling invite --client NAME` on a peer first. This command writes login.key, login.pem, ca.pem and \
client.toml into the configuration directory: ~/.config/starling, or STARLING_CONFIG_DIR. Other commands then \
use them.

If this machine already has a peer or a login, the files go into logins/CLUSTER there, and the default cluster does \
not change; see `starling cluster`.

Examples:
  STARLING_INVITE=TEXT starling login
  starling login - < invitation.txt")]
pub(crate) struct LoginArgs {
    /// The text that `starling invite --client` printed; - reads it from stdin. Other users can read a command line,
    /// so prefer the variable [env: STARLING_INVITE]
    text: Option<String>,
    /// Overwrite this machine's login to the same cluster. If it has none, overwrite the default cluster's login or
    /// client.toml, and become the default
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
        // A corrupt file must not use up the invitation.
        saved_clusters::load()?;
        private::create_dir(&folder)?;
        let application = Application { is_client: true, ..Application::default() };
        let (key, welcome, inviter) =
            join::apply(&invitation, application, &folder).map_err(Failure::failed)?;
        let rights = if let Kind::Client(rights) = &welcome.grant.kind { from_rights(rights) } else { None };
        let (role, scope) = rights.ok_or_else(|| Failure::failed("the inviter did not list a client"))?;
        let identity = Identity::client(role, &welcome.grant.name).map_err(Failure::failed)?;
        let issued = Issued::self_signed(welcome.ca, key, &identity, &scope).map_err(Failure::failed)?;
        let addresses = ClientFile { given: welcome.given, ..ClientFile::new(&welcome.seeds, None) };
        // After a failure the pending key remains, so the same invitation works again.
        let (saved, name) =
            saved_clusters::edit(|saved| saved.add_login(&welcome.peers, &issued, addresses, self.replace))
                .map_err(Failure::Failed)?;
        join::remove_pending_keys(&folder);
        block_on(inviter.confirm());
        let folder = saved.login(&name).unwrap_or(folder);
        output::line(&format!("logged in as {identity}; the credentials are in {}", folder.display()));
        if let Some(advice) = saved_clusters::unless_default(&saved, &name) {
            output::line(&advice);
        }
        Ok(())
    }
}
