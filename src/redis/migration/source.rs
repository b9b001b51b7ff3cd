//! A connection to the Redis server that an import reads from.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{Url, encode_command};
use crate::limits::REPLY_BYTES_MAX;
use crate::resp::{Reply, read_reply};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The PEM files for `rediss://`.
#[derive(Default)]
pub struct TlsFiles {
    /// `None` selects the system's CAs.
    pub ca: Option<PathBuf>,
    /// A client certificate and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub struct Source {
    pub(super) url: Url,
    stream: BufReader<Box<dyn Stream>>,
}

impl Source {
    /// Connects, authenticates and selects the database.
    pub fn connect(url: Url, tls: &TlsFiles) -> Result<Source, String> {
        let session = url.has_tls.then(|| tls.session(&url.host)).transpose()?;
        let socket = dial(&url).map_err(|error| format!("cannot connect to {url}: {error}"))?;
        let stream: Box<dyn Stream> = match session {
            Some(session) => Box::new(StreamOwned::new(session, socket)),
            None => Box::new(socket),
        };
        let mut source = Source { url: url.clone(), stream: BufReader::new(stream) };
        source.log_in().map_err(|error| match error {
            _ if error.contains("NOAUTH") => {
                format!("{error}; put the password in the URL or in REDISCLI_AUTH")
            }
            _ if error.contains("UnknownIssuer") => format!("{error}; pass the server's CA with --source-ca"),
            _ if error.contains("CertificateRequired") => {
                format!("{error}; pass --source-cert and --source-key")
            }
            _ if error.contains("cannot talk to") && url.has_tls => {
                format!("{error}; check that this port serves TLS 1.3")
            }
            _ if error.contains("cannot talk to") => {
                format!("{error}; if this port serves TLS, use rediss://")
            }
            _ => error,
        })?;
        Ok(source)
    }

    fn log_in(&mut self) -> Result<(), String> {
        let Url { user, password, database, .. } = self.url.clone();
        if let Some(password) = password {
            self.call("AUTH", user.into_iter().chain([password]).collect())?;
        }
        // Proxies and cluster nodes refuse `SELECT`.
        match database {
            0 => self.call("PING", Vec::new()),
            _ => self.call("SELECT", vec![database.to_string().into()]),
        }
        .map(drop)
    }

    /// Runs one command, and fails if the reply is an error.
    pub(super) fn call(&mut self, name: &'static str, arguments: Vec<Bytes>) -> Result<Reply, String> {
        self.send([(name, arguments)])?;
        match self.receive()? {
            Reply::Error(error) => Err(format!("{} refused {name}: {}", self.url, error.0.escape_debug())),
            reply => Ok(reply),
        }
    }

    pub(super) fn send(
        &mut self,
        commands: impl IntoIterator<Item = (&'static str, Vec<Bytes>)>,
    ) -> Result<(), String> {
        let mut output = BytesMut::new();
        commands.into_iter().for_each(|(name, arguments)| encode_command(name, arguments, &mut output));
        let stream = self.stream.get_mut();
        stream.write_all(&output).and_then(|()| stream.flush()).map_err(|error| self.failure(&error))
    }

    pub(super) fn receive(&mut self) -> Result<Reply, String> {
        read_reply(&mut self.stream, REPLY_BYTES_MAX).map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &io::Error) -> String {
        match error.kind() {
            ErrorKind::WouldBlock => format!("cannot talk to {}: no reply for {REPLY_TIMEOUT:?}", self.url),
            _ => format!("cannot talk to {}: {error}", self.url),
        }
    }
}

fn dial(url: &Url) -> io::Result<TcpStream> {
    let mut result = Err(io::Error::other("the host has no address"));
    for address in (&*url.host, url.port).to_socket_addrs()? {
        result = result.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
    }
    let socket = result?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
    socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
    Ok(socket)
}

impl TlsFiles {
    fn session(&self, host: &str) -> Result<ClientConnection, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.ca {
            Some(file) => certificates(file)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        let builder = ClientConfig::builder().with_root_certificates(roots);
        let config = match &self.identity {
            Some((chain, key)) => {
                let key = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable(key, error))?;
                builder
                    .with_client_auth_cert(certificates(chain)?, key)
                    .map_err(|error| unreadable(chain, error))?
            }
            None => builder.with_no_client_auth(),
        };
        let name = ServerName::try_from(host.to_owned()).map_err(|error| format!("{host:?}: {error}"))?;
        ClientConnection::new(Arc::new(config), name).map_err(|error| error.to_string())
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let certificates = certificates.map_err(|error| unreadable(file, error))?;
    if certificates.is_empty() {
        Err(unreadable(file, "it has no PEM certificate"))
    } else {
        Ok(certificates)
    }
}

fn unreadable(file: &Path, error: impl std::fmt::Display) -> String {
    format!("cannot use {}: {error}", file.display())
}
