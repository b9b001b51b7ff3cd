//! `starling access`: who may use a cluster of peers.

use futures_lite::future::block_on;
use starling_client::{Phase, Role, Scope};
use starling_core::access::{AccessList, Grant, Kind};
use starling_transport::access::from_rights;
use starling_transport::validity::format_utc;

use crate::args::connection::ConnectionArgs;
use crate::cluster::access::{Access, warn_of_unconfirmed};
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns, escape};

/// List and revoke a cluster's peers, clients and tokens
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Every peer stores the cluster's access list. `starling invite` and `starling token create` add to it. Commands \
that change it must run on a peer's machine.

Examples:
  starling access list
  starling access revoke shop
  starling access ca > ca.pem")]
pub(crate) struct AccessCommand {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// List the peers, clients and tokens, and who issued each
    List(ConnectionArgs),
    /// Shut out a client, a token, or a peer that stores no data; for other peers, see `starling members`
    Revoke {
        /// The name in `starling access list`
        name: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Print the certificate of the CA, with which clients verify the peers
    Ca(ConnectionArgs),
    /// Replace the CA, so that former peers can no longer pose as peers. Clients then need the new ca.pem
    RotateCa(ConnectionArgs),
    /// Give an access list to a cluster that uses the development CA. Clients then need new credentials
    Enable(ConnectionArgs),
}

pub(super) const NEW_CREDENTIALS: &str = "clients need new credentials, from `starling invite --client NAME`, and the new \
                                          CA, from `starling access ca`. Token files keep working";

impl AccessCommand {
    pub(crate) fn run(self) -> CommandResult {
        match self.what {
            What::List(connection) => output::line(&table(&Access::connect(&connection)?.list()?, |_| true)),
            What::Revoke { name, connection } => {
                revoke(&connection, &name, "peer, client or token", |_| true)?
            }
            What::Ca(connection) => {
                let list = Access::connect(&connection)?.list()?;
                let ca = list.ca().ok_or_else(|| {
                    Failure::failed("the cluster has no CA yet: run `starling access enable`")
                })?;
                ca.certificate.lines().for_each(output::line);
            }
            What::RotateCa(connection) => {
                block_on(Access::connect(&connection)?.operator(None).rotate_ca())?;
                output::line(
                    "replaced the CA. Peers follow by themselves. Clients need the new one: on a peer, run `starling \
                     access ca`, and save its output as their ca.pem",
                );
            }
            What::Enable(connection) => enable(&connection)?,
        }
        Ok(())
    }
}

fn enable(connection: &ConnectionArgs) -> CommandResult {
    let access = Access::connect(connection)?.enable()?;
    let list = access.list()?;
    output::line(&format!("the cluster has an access list; {NEW_CREDENTIALS}"));
    let (valid, members) = (list.valid(), access.client.members());
    let names =
        members.iter().filter(|member| member.entry.phase < Phase::RETIRED).map(|member| &member.entry.name);
    for name in names.filter(|name| valid.values().all(|grant| grant.name != name.as_str())) {
        output::line(&format!(
            "{name} was not connected, so invite it again: `starling invite --name {name}`"
        ));
    }
    Ok(())
}

/// Revokes the grants with this name, among those that are `wanted`.
pub(super) fn revoke(
    connection: &ConnectionArgs,
    name: &str,
    what: &str,
    wanted: fn(&Grant) -> bool,
) -> CommandResult {
    let access = Access::connect(connection)?;
    let list = access.list()?;
    let is_named = |grant: &&Grant| grant.name == name && wanted(grant) && !matches!(grant.kind, Kind::Ca(_));
    let grants = Vec::from_iter(list.valid().into_values().filter(is_named));
    let Some(first) = grants.first() else {
        return Err(Failure::Failed(format!(
            "the cluster has no {what} named {name:?}; see `starling access list`"
        )));
    };
    // A peer that has run has the CA's key, and may have issued credentials.
    if grants.iter().any(|grant| list.nodes_of(grant.id).next().is_some()) {
        return Err(Failure::Failed(format!(
            "{name} is a peer: use `starling members leave {name}`, or `remove`"
        )));
    }
    warn_of_unconfirmed(block_on(access.operator(None).revoke(&grants))?.unconfirmed());
    output::line(&format!("revoked the {} {name}", first.kind_name()));
    Ok(())
}

/// The valid grants that are `wanted`.
pub(super) fn table(list: &AccessList, wanted: fn(&Grant) -> bool) -> String {
    let mut grants = Vec::from_iter(list.valid().into_values().filter(|grant| wanted(grant)));
    grants.sort_by_key(|grant| (!grant.is_peer(), grant.kind_name(), &grant.name));
    let mut columns = Columns::new(&["name", "kind", "role", "expires", "issuer", "prefixes"]);
    for grant in grants {
        let (rights, expires) = match &grant.kind {
            Kind::Peer { .. } => (Some((Role::Admin, Scope::default())), None),
            Kind::Client(rights) | Kind::Token(rights) => (from_rights(rights), rights.expires),
            Kind::Ca(_) => (None, None),
        };
        let Some((role, scope)) = rights else { continue };
        let issuer = grant.issuer.and_then(|issuer| list.grant(issuer)).map_or("-", |issuer| &issuer.name);
        let [name, issuer] = [&grant.name, issuer].map(|name| escape::controls(name).into_owned());
        columns.row([
            name,
            grant.kind_name().to_owned(),
            role.to_string(),
            expiry_text(expires),
            issuer,
            scope_text(&scope),
        ]);
    }
    columns.text()
}

pub(super) fn expiry_text(expires: Option<i64>) -> String {
    expires.map_or("never".to_owned(), format_utc)
}

pub(super) fn scope_text(scope: &Scope) -> String {
    let prefixes = scope.prefixes().iter().map(|prefix| starling_text::shown(prefix, false));
    if scope.is_limited() { Vec::from_iter(prefixes).join(" ") } else { "(all keys)".to_owned() }
}
