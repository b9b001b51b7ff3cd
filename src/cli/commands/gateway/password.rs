//! The password of a gateway without `--tokens`. Every user of the machine can reach a loopback port.

use std::error::Error;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf, absolute};

use starling_http::tokens::{self, Tokens};
use starling_transport::Role;
use starling_transport::authority::config_directory;

use crate::failure::Failure;
use crate::private;

/// The client's name in metrics and in `starling top`.
const NAME: &str = "gateway";

pub(super) struct Password {
    pub(super) text: String,
    pub(super) file: PathBuf,
}

impl Password {
    /// Each address has its own password, so that one application's does not open another's gateway.
    pub(super) fn load_or_create(address: SocketAddr) -> Result<Password, Failure> {
        let load = || {
            let folder = absolute(config_directory().map_err(Failure::failed)?.join("gateways"));
            let folder = folder.map_err(Failure::failed)?;
            private::create_dir(&folder)?;
            let file = folder.join(format!("{}-{}.password", address.ip(), address.port()));
            match read_or_generate(&file) {
                Ok(text) => Ok(Password { text, file }),
                Err(error) => Err(Failure::Failed(format!("cannot use {}: {error}", file.display()))),
            }
        };
        load().map_err(|failure| match failure {
            Failure::Failed(why) => Failure::Failed(format!(
                "the gateway cannot keep its password: {why}. To start without that file, use --tokens FILE, a Unix \
                 socket, or --no-auth"
            )),
            other => other,
        })
    }

    pub(super) fn tokens(&self) -> Tokens {
        Tokens::only(&self.text, NAME, Role::Writer.into())
    }
}

fn read_or_generate(path: &Path) -> Result<String, Box<dyn Error>> {
    let mut file = private::file().read(true).open(path)?;
    // Gateways on port 0 share a file, and may start at the same time.
    file.lock()?;
    let stored = io::read_to_string(&file)?;
    if stored.is_empty() {
        let (password, _) =
            tokens::generate(NAME, &Role::Writer.into()).map_err(|error| error.to_string())?;
        file.write_all(format!("{password}\n").as_bytes())?;
        file.sync_all()?;
        return Ok(password);
    }
    match tokens::words(&stored)[..] {
        // Other characters would have to be escaped in a URL.
        [word] if word.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) => Ok(word.to_owned()),
        _ => {
            Err("expected one word of letters, digits and `-._`; delete the file to get a new password"
                .into())
        }
    }
}
