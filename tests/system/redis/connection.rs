//! A minimal Redis client that shares no code with the gateway.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use starling::transport::tls::default_provider;

use crate::program::PATIENCE;

/// Displays as `+OK`, `:1`, `"text"`, `*[:1, $-1]` and so on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reply {
    /// A status, error, number or null, with its type marker.
    Line(String),
    Bulk(Vec<u8>),
    /// An array (`*`), a set (`~`) or a map (`%`).
    Nested(char, Vec<Reply>),
}

impl Reply {
    pub(super) fn items(&self) -> &[Reply] {
        let Reply::Nested(_, items) = self else { panic!("not an array: {self}") };
        items
    }

    pub(super) fn text(&self) -> String {
        let Reply::Bulk(bytes) = self else { panic!("not a string: {self}") };
        String::from_utf8_lossy(bytes).into_owned()
    }

    pub(super) fn integer(&self) -> Option<i64> {
        self.to_string().strip_prefix(':')?.parse().ok()
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Line(line) => f.write_str(line),
            Reply::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Reply::Nested(marker, items) => {
                write!(f, "{marker}[{}]", Vec::from_iter(items.iter().map(Reply::to_string)).join(", "))
            }
        }
    }
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection(BufReader<Box<dyn Stream>>);

impl Connection {
    pub(super) fn open(url: &str) -> io::Result<Connection> {
        let stream: Box<dyn Stream> = if let Some(path) = url.strip_prefix("unix://") {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(Some(PATIENCE))?;
            stream.set_write_timeout(Some(PATIENCE))?;
            Box::new(stream)
        } else {
            let stream = TcpStream::connect(url.rsplit(['/', '@']).next().unwrap())?;
            stream.set_read_timeout(Some(PATIENCE))?;
            stream.set_write_timeout(Some(PATIENCE))?;
            Box::new(stream)
        };
        let mut connection = Connection(BufReader::new(stream));
        if let Some((password, _)) = url.split_once("://default:").and_then(|(_, rest)| rest.split_once('@'))
        {
            connection.check(&format!("AUTH {password}"), "+OK");
        }
        Ok(connection)
    }

    /// Fails unless the server has a certificate for `host` from the CA in `ca_pem`.
    pub(super) fn open_tls(address: &str, host: &'static str, ca_pem: &str) -> io::Result<Connection> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca_pem.as_bytes()).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut tls = ClientConnection::new(Arc::new(config), host.try_into().unwrap()).unwrap();
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        tls.complete_io(&mut stream)?;
        Ok(Connection(BufReader::new(Box::new(StreamOwned::new(tls, stream)))))
    }

    pub(super) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    pub(super) fn receive(&mut self) -> Reply {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let line = line.strip_suffix("\r\n").expect("the connection is open");
        match (&line[..1], line[1..].parse::<usize>()) {
            ("$" | "=", Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).unwrap();
                assert_eq!(bytes.split_off(length), b"\r\n");
                Reply::Bulk(bytes)
            }
            ("*", Ok(count)) => Reply::Nested('*', (0..count).map(|_| self.receive()).collect()),
            ("~", Ok(count)) => Reply::Nested('~', (0..count).map(|_| self.receive()).collect()),
            ("%", Ok(count)) => Reply::Nested('%', (0..2 * count).map(|_| self.receive()).collect()),
            _ => Reply::Line(line.to_owned()),
        }
    }

    /// Skips to the next line that contains `part`.
    pub(super) fn line_with(&mut self, part: &str) -> String {
        self.0.by_ref().lines().map(Result::unwrap).take(100).find(|line| line.contains(part)).unwrap()
    }

    /// Reads until the other side closes the connection.
    pub(super) fn rest(&mut self) -> String {
        io::read_to_string(&mut self.0).unwrap()
    }

    pub(super) fn call(&mut self, words: &[&[u8]]) -> Reply {
        self.send(encode(words));
        self.receive()
    }

    #[track_caller]
    pub(super) fn check_call(&mut self, words: &[String], start_of_reply: &str) -> String {
        self.send(encode(words));
        let reply = self.receive().to_string();
        assert!(reply.starts_with(start_of_reply), "{}: expected {start_of_reply}, got {reply}", words[0]);
        reply
    }

    /// Runs an inline command.
    pub(super) fn run(&mut self, line: &str) -> Reply {
        self.send(format!("{line}\r\n"));
        self.receive()
    }

    /// Pipelines commands that are separated by `; `, and checks the last reply. If `expected` is an error,
    /// it need only be the start of the reply.
    #[track_caller]
    pub(super) fn check(&mut self, commands: &str, expected: &str) {
        self.send(commands.replace("; ", "\r\n") + "\r\n");
        let replies = Vec::from_iter(commands.split("; ").map(|_| self.receive().to_string()));
        let last = replies.last().unwrap();
        let is_match = if expected.starts_with('-') { last.starts_with(expected) } else { last == expected };
        assert!(is_match, "{commands}: expected {expected}, got {replies:?}");
    }

    /// Follows a `SCAN` to its end, and returns the sorted names.
    pub(super) fn scan(&mut self, options: &str) -> Vec<String> {
        let (mut cursor, mut names) = ("0".to_owned(), Vec::new());
        loop {
            let page = self.run(&format!("SCAN {cursor} {options}"));
            cursor = page.items()[0].text();
            names.extend(page.items()[1].items().iter().map(Reply::text));
            if cursor == "0" {
                names.sort();
                return names;
            }
        }
    }
}

pub(super) fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        request.extend_from_slice(&[format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    request
}
