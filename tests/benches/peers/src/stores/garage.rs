//! A minimal client for Garage's K2V API. A write is acknowledged once a majority has synced it, and a get reads a
//! majority.
//!
//! A write does not return a causality token, so a key must be read before each overwrite.

mod signature;

use std::net::Ipv4Addr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Method};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

pub(crate) use self::signature::{KEY_ID, REGION, SECRET};
use super::Dataset;
use crate::Error;

pub(crate) const BUCKET: &str = "bench";

const TOKEN_HEADER: &str = "x-garage-causality-token";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Garage keeps a counter for each partition key, so one partition key per item would double its work.
const PARTITION_KEYS: u32 = 256;

pub(crate) struct Garage {
    node: SendRequest<Full<Bytes>>,
    ports: [u16; 3],
    port: u16,
    data: Dataset,
    /// The key that was read last, and its causality token.
    read: Option<(u32, HeaderValue)>,
}

impl Garage {
    pub(super) async fn open(ports: [u16; 3], data: Dataset) -> Result<Garage, Error> {
        for port in ports {
            let mut client = Garage::connect(ports, port, data).await?;
            client.send(Method::PUT, "/ready", "sort_key=ready", None, "yes".into()).await?;
        }
        Garage::connect(ports, ports[0], data).await
    }

    /// Connects to a random node, since any node can coordinate a request.
    pub(super) async fn connect_again(&self) -> Result<Garage, Error> {
        Garage::connect(self.ports, self.ports[fastrand::usize(..self.ports.len())], self.data).await
    }

    async fn connect(ports: [u16; 3], port: u16, data: Dataset) -> Result<Garage, Error> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        socket.set_nodelay(true)?;
        let (node, connection) = handshake(TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        Ok(Garage { node, ports, port, data, read: None })
    }

    pub(super) async fn insert(&mut self, keys: &[u32]) -> Result<(), Error> {
        let item = |key: &u32| {
            let (partition, value) = (key % PARTITION_KEYS, STANDARD.encode(self.data.random_value()));
            serde_json::json!({"pk": partition.to_string(), "sk": key.to_string(), "ct": null, "v": value})
        };
        let body = serde_json::to_vec(&Vec::from_iter(keys.iter().map(item)))?;
        self.send(Method::POST, "", "", None, body.into()).await.map(drop)
    }

    pub(super) async fn put(&mut self, key: u32) -> Result<(), Error> {
        let (_, token) =
            self.read.take_if(|(read, _)| *read == key).ok_or("a put must follow a get of its key")?;
        self.send_for_key(Method::PUT, key, Some(token), self.data.random_value()).await.map(drop)
    }

    /// Fails if the key has concurrent values.
    pub(super) async fn get(&mut self, key: u32) -> Result<(), Error> {
        let (mut headers, value) = self.send_for_key(Method::GET, key, None, Bytes::new()).await?;
        if value.len() != self.data.value_size {
            return Err(format!("key {key} has a value of {} bytes", value.len()).into());
        }
        self.read = Some((key, headers.remove(TOKEN_HEADER).ok_or("the response has no causality token")?));
        Ok(())
    }

    async fn send_for_key(
        &mut self,
        method: Method,
        key: u32,
        token: Option<HeaderValue>,
        body: Bytes,
    ) -> Result<(HeaderMap, Bytes), Error> {
        self.send(method, &format!("/{}", key % PARTITION_KEYS), &format!("sort_key={key}"), token, body)
            .await
    }

    /// `path` is relative to the bucket.
    async fn send(
        &mut self,
        method: Method,
        path: &str,
        query: &str,
        token: Option<HeaderValue>,
        body: Bytes,
    ) -> Result<(HeaderMap, Bytes), Error> {
        let (host, path) = (format!("127.0.0.1:{}", self.port), format!("/{BUCKET}{path}"));
        let mut request =
            signature::signed(method, &host, &path, query).header("accept", "application/octet-stream");
        if let Some(token) = token {
            request = request.header(TOKEN_HEADER, token);
        }
        self.node.ready().await?;
        let response = self.node.send_request(request.body(Full::new(body))?);
        let (head, body) = tokio::time::timeout(TIMEOUT, response).await??.into_parts();
        let body = body.collect().await?.to_bytes();
        if !head.status.is_success() {
            return Err(format!("{}: {}", head.status, String::from_utf8_lossy(&body)).into());
        }
        Ok((head.headers, body))
    }
}
