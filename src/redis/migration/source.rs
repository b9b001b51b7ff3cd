//! A connection to the Redis server that an import reads from.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustls::StreamOwned;

use super::{TlsOptions, Url, encode_command};
use crate::limits::REPLY_BYTES_MAX;
use crate::resp::{Reply, read_reply};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub struct Source {
    pub(super) url: Url,
    stream: BufReader<Box<dyn Stream>>,
}

impl Source {
    /// Connects, authenticates and selects the database.
    pub fn connect(url: Url, tls: &TlsOptions) -> Result<Source, String> {
        let session = url.has_tls.then(|| tls.session(&url.host)).transpose()?;
        let socket = dial(&url).map_err(|error| format!("cannot connect to {url}: {error}"))?;
        let stream: Box<dyn Stream> = match session {
            Some(session) => Box::new(StreamOwned::new(session, socket)),
            None => Box::new(socket),
        };
        let mut source = Source { url: url.clone(), stream: BufReader::new(stream) };
        source.log_in().map_err(|error| with_advice(error, url.has_tls))?;
        Ok(source)
    }

    fn log_in(&mut self) -> Result<(), String> {
        let Url { user, password, database, .. } = self.url.clone();
        if let Some(password) = password {
            self.call("AUTH", user.into_iter().chain([password]).collect())?;
        }
        // Proxies and cluster nodes refuse `SELECT`.
        if database != 0 {
            self.call("SELECT", vec![database.to_string().into()])?;
        }
        // A read-only user may not run `PING`.
        self.call("SCAN", vec!["0".into()]).map(drop)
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

fn with_advice(error: String, has_tls: bool) -> String {
    let advice = [
        ("NOAUTH", "put the password in the URL or in REDISCLI_AUTH"),
        ("UnknownIssuer", "pass the server's CA with --source-ca"),
        ("CaUsedAsEndEntity", "pass the server's self-signed certificate with --source-ca"),
        ("not valid for name", "pass one of those names with --source-sni"),
        (
            "UnsupportedCertVersion",
            "reissue the certificate as X.509 version 3, or skip its check with --source-insecure",
        ),
        ("invalid peer certificate", "check --source-ca, or skip the check with --source-insecure"),
        ("CertificateRequired", "pass --source-cert and --source-key"),
        ("HandshakeFailure", "the server may require --source-cert and --source-key"),
        (
            "cannot talk to",
            if has_tls {
                "check that this port serves TLS 1.2 or 1.3"
            } else {
                "if this port serves TLS, use rediss://"
            },
        ),
    ];
    match advice.into_iter().find(|(symptom, _)| error.contains(symptom)) {
        Some((_, advice)) => format!("{error}; {advice}"),
        None => error,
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
