//! The connection and authentication options that all client commands share.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use starling_client::ConnectOptions;
use starling_core::ring::entry::Name;
use starling_lab::record::LabRecord;
use starling_server::config::ADDRESS_DEFAULT;
use starling_text::parse_duration;
use starling_transport::address::{NODE_PORT, complete};
use starling_transport::authority::{Authority, development_directory};
use starling_transport::certificate::Credentials;
use starling_transport::identity::Role;
use starling_transport::saved_clusters::{Choice, LOGIN_KEY_FILE, Purpose};

use super::connection_settings::{Addresses, ConnectionSettings, lacks_development_ca};
use super::connector::{Connector, CredentialReloader};
use crate::failure::Failure;

/// Cluster addresses and client credentials.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionArgs {
    /// Use this cluster from `starling cluster list` instead of the default [env: STARLING_CLUSTER]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["lab", "ca"])]
    pub(crate) cluster: Option<String>,
    /// Addresses of one or more nodes; the rest are discovered [env: STARLING_CONNECT] [default: those of the
    /// default cluster, or 127.0.0.1:7400]
    #[arg(long, value_name = "ADDR,..", value_delimiter = ',')]
    pub(crate) connect: Vec<String>,
    /// CA certificate (PEM) [env: STARLING_CA] [default: that of the default cluster, or the development CA]
    #[arg(long, value_name = "FILE", requires_all = ["cert", "key"])]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate (PEM) [env: STARLING_CERT]
    #[arg(long, value_name = "FILE", requires_all = ["ca", "key"])]
    pub(crate) cert: Option<PathBuf>,
    /// Client private key (PEM) [env: STARLING_KEY]
    #[arg(long = "key", id = "key", value_name = "FILE", requires_all = ["ca", "cert"])]
    pub(crate) private_key: Option<PathBuf>,
    /// Connect to the lab in this directory, using its addresses and certificates [env: STARLING_LAB]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["connect", "ca"])]
    pub(crate) lab: Option<PathBuf>,
    /// Send every request to this node, even if it is not a replica of the key
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub(crate) via: Option<Name>,
    /// Timeout for each operation, such as 500ms or 2s [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) deadline: Option<Duration>,
    #[arg(skip)]
    pub(crate) purpose: Purpose,
    /// The saved cluster from which [`or_defaults`](ConnectionArgs::or_defaults) has taken the credentials.
    #[arg(skip)]
    pub(crate) saved: Option<Choice>,
}

/// Parses a node name, for clap.
pub(crate) fn parse_name(text: &str) -> Result<Name, String> {
    Name::new(text)
}

impl ConnectionArgs {
    /// Makes the command use the key of this machine's peer, even if the machine is logged in to the same cluster.
    pub(crate) fn for_administration(&self) -> ConnectionArgs {
        ConnectionArgs { purpose: Purpose::Administration, ..self.clone() }
    }

    /// Fills in missing options from the [environment and the saved clusters](super::connection_settings).
    pub(crate) fn or_defaults(self) -> Result<ConnectionArgs, Failure> {
        if self.saved.is_some() {
            return Ok(self);
        }
        let ConnectionArgs { cluster, connect, ca, cert, private_key, lab, via, deadline, purpose, .. } =
            self;
        let given = ConnectionSettings { connect: Addresses(connect), lab, ca, cert, key: private_key };
        let (ConnectionSettings { connect: Addresses(connect), lab, ca, cert, key: private_key }, saved) =
            given.or_defaults(cluster, purpose)?;
        let connect = connect.iter().map(|text| complete(text, NODE_PORT)).collect();
        Ok(ConnectionArgs {
            cluster: None,
            connect,
            ca,
            cert,
            private_key,
            lab,
            via,
            deadline,
            purpose,
            saved,
        })
    }

    /// Converts the flags to options for the client library.
    pub(crate) fn connector(&self) -> Result<Connector, Failure> {
        let reloader = match (&self.lab, &self.ca, &self.cert, &self.private_key) {
            (None, Some(ca), Some(cert), Some(key)) => {
                Some(CredentialReloader::start(ca.clone(), cert.clone(), key.clone()))
            }
            _ => None,
        };
        let (seeds, credentials) = match &self.lab {
            Some(dir) => {
                let record = LabRecord::load(dir).map_err(Failure::failed)?;
                (record.addresses(), record.client_credentials().map_err(Failure::failed)?)
            }
            None => {
                let cluster = self.saved.as_ref().map(|saved| saved.known.clone()).unwrap_or_default();
                (self.seeds()?, self.credentials()?.only_for(cluster))
            }
        };
        crate::expiry::warn_once(credentials.lifetime());
        let mut options = ConnectOptions::new(seeds, credentials);
        options.via = self.via.clone();
        if let Some(deadline) = self.deadline {
            options.deadlines.request = deadline;
        }
        let login = self
            .private_key
            .as_ref()
            .filter(|key| key.ends_with(LOGIN_KEY_FILE))
            .map(|key| key.with_file_name(""));
        Ok(Connector { reloader, login, saved: self.saved.clone(), ..options.into() })
    }

    /// Resolves the addresses in `--connect`. A name that does not resolve is reported and skipped. Fails
    /// only if none of the names resolves.
    pub(crate) fn seeds(&self) -> Result<Vec<SocketAddr>, Failure> {
        if let Some(dir) = &self.lab {
            return Ok(LabRecord::load(dir).map_err(Failure::failed)?.addresses());
        }
        if self.connect.is_empty() {
            return resolve(ADDRESS_DEFAULT).map_err(Failure::Usage);
        }
        let (mut seeds, mut problems) = (Vec::new(), Vec::new());
        for text in &self.connect {
            match resolve(text) {
                Ok(found) => seeds.extend(found),
                Err(problem) => problems.push(problem),
            }
        }
        if seeds.is_empty() {
            return Err(Failure::Usage(problems.join("; ")));
        }
        for problem in problems {
            eprintln!("starling: {problem}; continuing with the other addresses");
        }
        Ok(seeds)
    }

    fn credentials(&self) -> Result<Credentials, Failure> {
        match (&self.ca, &self.cert, &self.private_key) {
            (Some(ca), Some(cert), Some(key)) => Credentials::load(ca, cert, key).map_err(Failure::failed),
            _ => development_credentials(),
        }
    }
}

/// Issues a certificate from the development CA. It has the admin role, because users may do anything on
/// their own machine.
fn development_credentials() -> Result<Credentials, Failure> {
    let directory = development_directory().map_err(Failure::failed)?;
    if lacks_development_ca() {
        return Err(Failure::Failed(format!(
            "no credentials: there is no development CA in {}. Start a node or a lab as this user. For a \
             cluster on other machines, run `starling login`, or pass --ca, --cert and --key",
            directory.display()
        )));
    }
    let authority = Authority::load(&directory).map_err(Failure::failed)?;
    let issued = authority.issue_client("cli", Role::Admin).map_err(Failure::failed)?;
    issued.credentials().map_err(Failure::failed)
}

fn resolve(text: &str) -> Result<Vec<SocketAddr>, String> {
    let found: Vec<_> = text
        .to_socket_addrs()
        .map_err(|error| format!("cannot resolve {text:?} as HOST:PORT: {error}"))?
        .collect();
    if found.is_empty() { Err(format!("{text:?} does not resolve to any address")) } else { Ok(found) }
}
