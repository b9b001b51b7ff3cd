//! `starling token`: bearer tokens for HTTP clients.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use starling_bulk::files;
use starling_core::units::{self, Bare};
use starling_http::tokens::{self, Grant, Tokens};
use starling_transport::Identity;
use starling_transport::validity::format_utc;

use crate::args::access::AccessArgs;
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns};

/// Issue and revoke bearer tokens for HTTP clients
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The token file stores only hashes, so a token is printed only once, when it is issued. Give every node a \
copy of the file (starling node --tokens FILE). Running nodes reload it when it changes.

Examples:
  TOKEN=$(starling token add app --role writer --file ./tokens)
  starling token add shop --prefix shop/ --ttl 90d --file ./tokens
  starling token list --file ./tokens
  starling token remove app --file ./tokens")]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    what: TokenCommand,
    /// Token file
    #[arg(long, global = true, value_name = "FILE", default_value = "tokens", value_parser = local_path())]
    file: PathBuf,
}

#[derive(Debug, clap::Subcommand)]
enum TokenCommand {
    /// Issue a token and print it
    Add {
        /// Name of the client
        name: String,
        #[command(flatten)]
        access: AccessArgs,
        /// Expire the token after this long, such as 30d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = |text: &str| units::span(text, Bare::Refused))]
        ttl: Option<Duration>,
    },
    /// Revoke a token
    Remove {
        /// Name of the client
        name: String,
    },
    /// List the name, role, expiry time and prefixes of each token
    List,
}

impl TokenArgs {
    pub(crate) fn run(self) -> CommandResult {
        match self.what {
            TokenCommand::Add { name, access, ttl } => {
                let grant = Grant::new(access.role, access.scope()?, ttl);
                output::line(&add(&self.file, &name, &grant).map_err(Failure::Failed)?)
            }
            TokenCommand::Remove { name } => remove(&self.file, &name).map_err(Failure::Failed)?,
            TokenCommand::List => {
                let tokens = Tokens::load(&self.file).map_err(Failure::Failed)?;
                let mut holders = Vec::from_iter(tokens.holders());
                holders.sort();
                let mut columns = Columns::new(&["name", "role", "expires", "prefixes"]);
                for (name, Grant { role, scope, expires }) in holders {
                    let expires = expires.map_or("never".to_owned(), format_utc);
                    let prefixes = scope.prefixes().iter().map(|prefix| starling_text::shown(prefix, false));
                    let prefixes = if scope.is_limited() {
                        Vec::from_iter(prefixes).join(" ")
                    } else {
                        "(all keys)".to_owned()
                    };
                    columns.row([name.clone(), role.to_string(), expires, prefixes]);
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
