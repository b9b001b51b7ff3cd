//! The lab's `redis` command. Its gateway runs inside the lab's own process, so node faults do not stop it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::Ipv4Addr;

use futures_lite::future::block_on;
use starling_client::{Client, Role};
use starling_http::tokens::{self, Tokens};
use starling_lab::cluster::Lab;
use starling_redis::{Address, Listener, Options, Pipelines};

use crate::commands::gateway::{DEADLINE, access_of};

/// One gateway for each pipeline mode, started on demand.
pub(super) struct Gateways {
    default: Pipelines,
    urls: BTreeMap<Pipelines, String>,
}

impl Gateways {
    pub(super) fn new(default: Pipelines) -> Gateways {
        Gateways { default, urls: BTreeMap::new() }
    }

    /// A shell variable assignment for a gateway's URL, and an example.
    pub(super) fn describe(&mut self, lab: &Lab, mode: Option<&str>) -> Result<[String; 2], String> {
        let pipelines = mode.map_or(Ok(self.default), str::parse)?;
        let url = match self.urls.entry(pipelines) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(start_gateway(lab, pipelines)?),
        };
        Ok([format!("REDIS_URL={url}"), r#"# redis-cli -u "$REDIS_URL" set fruit apple"#.to_owned()])
    }
}

/// Starts a gateway that runs until the lab exits, and returns its URL. The URL contains a token, because
/// every user of this machine can reach the port.
fn start_gateway(lab: &Lab, pipelines: Pipelines) -> Result<String, String> {
    let mut connection = lab.connect_options(lab.record().addresses())?;
    connection.deadlines.request = DEADLINE;
    let client = block_on(Client::connect(connection)).map_err(|error| error.to_string())?;
    let (token, line) = tokens::generate("lab", &Role::Writer.into()).map_err(|error| error.to_string())?;
    let tokens = Tokens::parse(&line)?;
    let options = Options {
        authenticator: Some(Box::new(move |token| access_of(&tokens, token))),
        pipelines,
        ..Options::default()
    };
    let listener = Listener::bind(&Address::Tcp((Ipv4Addr::LOCALHOST, 0).into()))
        .map_err(|error| format!("cannot open a port for the gateway: {error}"))?;
    let url = listener.address().url("redis").replace("://", &format!("://default:{token}@"));
    let faults = Box::new(lab.client_faults().clone());
    async_std::task::spawn(starling_redis::serve_with_faults(listener, client, options, faults));
    Ok(url)
}
