//! `starling token`: bearer tokens for HTTP and Redis clients.

mod example;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_bulk::files;
use starling_core::access::{self, Kind};
use starling_core::units::{self, Bare};
use starling_core::wire::access::AccessRequest;
use starling_http::tokens::{self, Grant, Tokens};
use starling_transport::Identity;
use starling_transport::access::to_rights;

use super::access::{expiry_text, revoke, scope_text, table};
use crate::args::access::AccessArgs;
use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path;
use crate::cluster::access::Access;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns};

/// Issue and revoke bearer tokens for HTTP and Redis clients
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Only hashes are stored, so a token is printed only once, when it is issued. In a cluster of peers, `create` \
and `revoke` take effect on every peer. For other clusters and for gateways, `add` and `remove` edit a file. \
Give every node a copy of it (starling node --tokens FILE). Running nodes reload it when it changes.

Examples:
  TOKEN=$(starling token create ci --role reader --ttl 90d)
  starling token list
  starling token revoke ci

  # With a file
  TOKEN=$(starling token add app --role writer --file ./tokens)
  starling token add shop --prefix shop/ --ttl 90d --file ./tokens
  starling token list --file ./tokens
  starling token remove app --file ./tokens")]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    what: TokenCommand,
    /// Token file for add, remove and list [default: tokens]
    #[arg(long, global = true, value_name = "FILE", value_parser = local_path())]
    file: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum TokenCommand {
    /// Issue a token for all peers of the cluster, and print it
    Create {
        #[command(flatten)]
        token: NewToken,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Revoke a token on all peers of the cluster
    Revoke {
        /// Name of the client
        name: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Add a token to a file, and print it
    Add(NewToken),
    /// Remove a token from a file
    Remove {
        /// Name of the client
        name: String,
    },
    /// List the tokens in the file if there is one, or else those of the cluster
    List(ConnectionArgs),
}

#[derive(Debug, clap::Args)]
struct NewToken {
    /// Name of the client
    name: String,
    #[command(flatten)]
    access: AccessArgs,
    /// Expire the token after this long, such as 30d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| units::span(text, Bare::Refused))]
    ttl: Option<Duration>,
}

impl NewToken {
    fn grant(&self) -> Result<Grant, Failure> {
        Ok(Grant::new(self.access.role, self.access.scope()?, self.ttl))
    }
}

impl TokenArgs {
    pub(crate) fn run(self) -> CommandResult {
        let (is_named, file) = (self.file.is_some(), self.file.unwrap_or_else(|| "tokens".into()));
        let is_token = |grant: &access::Grant| matches!(grant.kind, Kind::Token(_));
        match self.what {
            TokenCommand::Create { .. } | TokenCommand::Revoke { .. } if is_named => {
                return Err(Failure::Usage(
                    "to edit a token file, use `starling token add` or `remove`".to_owned(),
                ));
            }
            TokenCommand::Create { token: new, connection } => {
                let grant = new.grant()?;
                let (token, _) = tokens::generate(&new.name, &grant).map_err(Failure::failed)?;
                let kind = Kind::Token(to_rights(grant.role, &grant.scope, grant.expires));
                let request =
                    AccessRequest::Grant(access::Grant::new(tokens::id_of(&token), &new.name, kind));
                let access = Access::connect(&connection)?;
                access.list_after(request)?;
                output::line(&token);
                example::print(&access, connection.cluster.as_deref(), &grant.scope);
            }
            TokenCommand::Revoke { name, connection } => revoke(&connection, &name, "token", is_token)?,
            TokenCommand::Add(new) => {
                output::line(&add(&file, &new.name, &new.grant()?).map_err(Failure::Failed)?)
            }
            TokenCommand::Remove { name } => remove(&file, &name).map_err(Failure::Failed)?,
            TokenCommand::List(connection) if !is_named && !file.is_file() => {
                output::line(&table(&Access::connect(&connection)?.list()?, is_token));
            }
            TokenCommand::List(_) => {
                let tokens = Tokens::load(&file).map_err(Failure::Failed)?;
                let mut holders = Vec::from_iter(tokens.holders());
                holders.sort();
                let mut columns = Columns::new(&["name", "role", "expires", "prefixes"]);
                for (name, Grant { role, scope, expires }) in holders {
                    columns.row([name.clone(), role.to_string(), expiry_text(*expires), scope_text(scope)]);
                }
                output::line(&columns.text());
            }
        }
        Ok(())
    }
}

/// Adds a token to the file, which is created if it is missing, and returns the token.
pub(super) fn add(file: &Path, name: &str, grant: &Grant) -> Result<String, String> {
    Identity::client(grant.role, name).map_err(|error| error.to_string())?;
    let (token, line) = tokens::generate(name, grant).map_err(|error| error.to_string())?;
    edit(file, name, Some(&line)).map(|()| token)
}

/// Stores a token's line in the file, in place of any earlier token of that name.
pub(super) fn set(file: &Path, name: &str, line: &str) -> Result<(), String> {
    remove_if_present(file, name)?;
    edit(file, name, Some(line))
}

pub(super) fn remove_if_present(file: &Path, name: &str) -> Result<(), String> {
    if Tokens::load(file)?.holders().any(|(holder, _)| holder == name) {
        remove(file, name)?;
    }
    Ok(())
}

/// Removes a token from the file.
pub(super) fn remove(file: &Path, name: &str) -> Result<(), String> {
    edit(file, name, None)
}

/// Adds the line `new` for this name, or removes the name's line if `new` is `None`. Comments are preserved.
fn edit(file: &Path, name: &str, new: Option<&str>) -> Result<(), String> {
    let failed = |error| format!("cannot change {}: {error}", file.display());
    // Serialise concurrent edits. The file itself gets replaced, so lock its directory instead.
    let folder = File::open(files::folder_of(file)).map_err(failed)?;
    folder.lock().map_err(failed)?;
    let mut old = String::new();
    if file.exists() {
        Tokens::load(file)?;
        old = fs::read_to_string(file).map_err(failed)?;
    }
    let (named, others): (Vec<&str>, Vec<&str>) =
        old.lines().partition(|line| tokens::words(line).first() == Some(&name));
    match (named.is_empty(), new) {
        (true, None) => Err(format!("{} has no token named {name}", file.display())),
        (false, Some(_)) => Err(format!(
            "{} already has a token named {name}: remove it, or choose another name",
            file.display()
        )),
        _ => files::replace(
            file,
            &String::from_iter(others.into_iter().flat_map(|line| [line, "\n"]).chain(new)),
        )
        .map_err(failed),
    }
}
