//! A client for each store, and the operations being measured. Every write is on disk on a majority of nodes
//! before it is acknowledged.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use redis::AsyncConnectionConfig;
use redis::aio::MultiplexedConnection;
use starling::client::{Authority, Client, ConnectOptions, Context, Role};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::Error;
use crate::servers::Program;

/// The client's default timeout of half a second would abort the whole run on one slow sync.
const REDIS_TIMEOUT: Duration = Duration::from_secs(30);

/// One worker's connection. Each worker has its own keys.
pub(crate) enum Connection {
    /// Puts carry the context of the worker's previous put, so they replace the old value. Only the token is
    /// kept: the generator shares the cores with the stores, and a whole `Context` would cost it several
    /// cache misses.
    Starling { client: Client, tokens: HashMap<u32, Vec<u8>> },
    /// A put goes through the Raft log, and a get is linearizable.
    Etcd(Grpc<Channel>),
    /// A put waits for one of the two replicas. A get reads from the primary only.
    Redis(MultiplexedConnection),
}

/// `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// `etcdserverpb.RangeRequest`, for a single key.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

/// `etcdserverpb.RangeResponse`, without the fields that are not needed.
#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(int64, tag = "4")]
    count: i64,
}

impl Connection {
    /// Connects to one of the nodes or, for Redis, to the primary.
    pub(crate) async fn open(program: Program, ports: [u16; 3], worker: usize) -> Result<Connection, Error> {
        let port = ports[worker % 3];
        Ok(match program {
            Program::Starling => {
                let credentials = Authority::load_or_create_development()?
                    .issue_client("peers", Role::Writer)?
                    .credentials()?;
                let nodes = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
                let client = Client::connect(ConnectOptions::new(nodes, credentials)).await?;
                Connection::Starling { client, tokens: HashMap::new() }
            }
            Program::Etcd => {
                let channel = Channel::from_shared(format!("http://127.0.0.1:{port}"))?.connect().await?;
                Connection::Etcd(Grpc::new(channel))
            }
            Program::Redis => {
                let primary = redis::Client::open(format!("redis://127.0.0.1:{}", ports[0]))?;
                let config = AsyncConnectionConfig::new()
                    .set_connection_timeout(Some(REDIS_TIMEOUT))
                    .set_response_timeout(Some(REDIS_TIMEOUT));
                Connection::Redis(primary.get_multiplexed_async_connection_with_config(&config).await?)
            }
        })
    }

    /// A handle to this connection for another worker, if the protocol allows concurrent use.
    pub(crate) fn share(&self) -> Option<Connection> {
        match self {
            Connection::Starling { client, .. } => {
                Some(Connection::Starling { client: client.clone(), tokens: HashMap::new() })
            }
            Connection::Etcd(grpc) => Some(Connection::Etcd(grpc.clone())),
            // One worker waiting for the replicas would block the others.
            Connection::Redis(_) => None,
        }
    }

    /// Fails until all nodes are participating.
    pub(crate) async fn prove_ready(&mut self) -> Result<(), Error> {
        match self {
            Connection::Starling { client, .. } => {
                client.put_blind("ready", "yes").w(starling::client::Level::All).await?;
            }
            Connection::Etcd(_) => self.put(0, b"yes").await?,
            Connection::Redis(connection) => {
                let mut write = redis::pipe();
                write.set("ready", "yes").ignore().cmd("WAIT").arg(2).arg(100);
                let (replicas,): (u32,) = write.query_async(connection).await?;
                if replicas < 2 {
                    return Err(format!("{replicas} of 2 replicas follow").into());
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn put(&mut self, key: u32, value: &[u8]) -> Result<(), Error> {
        let name = key_name(key);
        match self {
            Connection::Starling { client, tokens } => {
                let token = tokens.entry(key).or_default();
                let context = if token.is_empty() {
                    client.get(&name).await?.into_context()
                } else {
                    Context::from_token(&name, Some(Bytes::copy_from_slice(token).into()))
                };
                let receipt = client.put_with(&context, value.to_vec()).await?;
                token.clear();
                token.extend_from_slice(receipt.context.token().map_or(&[], |new| new.as_bytes()));
            }
            Connection::Etcd(grpc) => {
                let request = PutRequest { key: name.into(), value: value.to_vec().into() };
                grpc.ready().await?;
                let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
                grpc.unary::<_, (), _>(tonic::Request::new(request), path, ProstCodec::default()).await?;
            }
            Connection::Redis(connection) => {
                let mut write = redis::pipe();
                write.set(name, value).ignore().cmd("WAIT").arg(1).arg(0);
                let _: (u32,) = write.query_async(connection).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn get(&mut self, key: u32) -> Result<(), Error> {
        let name = key_name(key);
        let is_found = match self {
            Connection::Starling { client, .. } => client.get(&name).await?.latest().is_some(),
            Connection::Etcd(grpc) => {
                grpc.ready().await?;
                let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
                let request = tonic::Request::new(RangeRequest { key: name.clone().into() });
                let codec = ProstCodec::<_, RangeResponse>::default();
                grpc.unary(request, path, codec).await?.into_inner().count == 1
            }
            Connection::Redis(connection) => {
                let value: Option<Vec<u8>> = redis::cmd("GET").arg(&name).query_async(connection).await?;
                value.is_some()
            }
        };
        if is_found { Ok(()) } else { Err(format!("{name} is gone").into()) }
    }
}

fn key_name(key: u32) -> String {
    format!("bench:{key:08}")
}
