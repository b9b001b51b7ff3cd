//! The lab's `redis` command. Its gateway runs inside the lab's own process, so node faults do not stop it.

use std::net::Ipv4Addr;

use futures_lite::future::block_on;
use starling_client::{Client, Role};
use starling_http::tokens::{self, Tokens};
use starling_lab::cluster::Lab;
use starling_redis::{Address, Listener, Options};

use crate::commands::gateway::{DEADLINE, access_of};

/// Starts a gateway that runs until the lab exits, and returns its URL. The URL contains a token, because
/// every user of this machine can reach the port.
pub(super) fn start_gateway(lab: &Lab) -> Result<String, String> {
    let mut connection = lab.connect_options(lab.record().addresses())?;
    connection.deadlines.request = DEADLINE;
    let client = block_on(Client::connect(connection)).map_err(|error| error.to_string())?;
    let (token, line) = tokens::generate("lab", &Role::Writer.into()).map_err(|error| error.to_string())?;
    let tokens = Tokens::parse(&line)?;
    let options = Options {
        authenticator: Some(Box::new(move |token| access_of(&tokens, token))),
        ..Options::default()
    };
    let listener = Listener::bind(&Address::Tcp((Ipv4Addr::LOCALHOST, 0).into()))
        .map_err(|error| format!("cannot open a port for the gateway: {error}"))?;
    let url = listener.address().url("redis").replace("://", &format!("://default:{token}@"));
    let faults = Box::new(lab.client_faults().clone());
    async_std::task::spawn(starling_redis::serve_with_faults(listener, client, options, faults));
    Ok(url)
}

/// A shell variable assignment for the gateway's URL, and an example.
pub(super) fn describe(url: &str) -> [String; 2] {
    [format!("REDIS_URL={url}"), r#"# redis-cli -u "$REDIS_URL" set fruit apple"#.to_owned()]
}
