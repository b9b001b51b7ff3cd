//! A gRPC client for etcd. A write is acknowledged once a majority has synced it, and a get is linearizable.

mod messages;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use self::messages::*;
use super::{Dataset, credited, key_name};
use crate::Error;

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Etcd {
    node: Grpc<Channel>,
    data: Dataset,
    /// Each key's `mod_revision`.
    revisions: Arc<[AtomicI64]>,
}

impl Etcd {
    /// Connects to the leader, because a follower would have to forward every request.
    pub(super) async fn open(ports: [u16; 3], data: Dataset) -> Result<Etcd, Error> {
        Etcd::connect(ports[Etcd::leader(ports).await?], data).await
    }

    /// The index of the leader's port.
    pub(crate) async fn leader(ports: [u16; 3]) -> Result<usize, Error> {
        let mut leader = None;
        for (index, port) in ports.into_iter().enumerate() {
            let mut node = channel(port).await?;
            let status: StatusResponse = call(&mut node, "/etcdserverpb.Maintenance/Status", ()).await?;
            leader = leader.or((status.leader == status.header.member_id).then_some(index));
        }
        Ok(leader.ok_or("no leader has been elected")?)
    }

    pub(crate) async fn connect(port: u16, data: Dataset) -> Result<Etcd, Error> {
        Ok(Etcd {
            node: channel(port).await?,
            data,
            revisions: (0..data.keys).map(|_| AtomicI64::new(0)).collect(),
        })
    }

    pub(super) async fn insert(&mut self, keys: &[u32]) -> Result<(), Error> {
        self.put_if(Vec::new(), keys).await
    }

    pub(super) async fn put(&mut self, key: u32) -> Result<(), Error> {
        let request = self.put_request(key);
        let response: PutResponse = call(&mut self.node, "/etcdserverpb.KV/Put", request).await?;
        self.revisions[key as usize].store(response.header.revision, Relaxed);
        Ok(())
    }

    pub(super) async fn get(&mut self, key: u32) -> Result<(), Error> {
        let request = RangeRequest { key: key_name(key) };
        let response: RangeResponse = call(&mut self.node, "/etcdserverpb.KV/Range", request).await?;
        if response.kvs.len() == 1 { Ok(()) } else { Err(format!("key {key} is missing").into()) }
    }

    pub(super) async fn cas(&mut self, key: u32) -> Result<(), Error> {
        let mod_revision = self.revisions[key as usize].load(Relaxed);
        self.put_if(vec![Compare { target: TARGET_MOD, key: key_name(key), mod_revision }], &[key]).await
    }

    /// A read, and then a write that is guarded by the revisions. If the guard fails, the same request reads again.
    pub(super) async fn transfer(&mut self, keys: [u32; 2]) -> Result<(), Error> {
        let mut accounts = self.snapshot(&keys).await?;
        loop {
            let mut request = TxnRequest { failure: reads_of(&keys), ..TxnRequest::default() };
            for (KeyValue { key, mod_revision, value }, amount) in accounts.into_iter().zip([-1, 1]) {
                request.compare.push(Compare { target: TARGET_MOD, key: key.clone(), mod_revision });
                request.success.push(RequestOp::put(PutRequest { key, value: credited(&value, amount)? }));
            }
            let response: TxnResponse = call(&mut self.node, "/etcdserverpb.KV/Txn", request).await?;
            if response.succeeded {
                return Ok(());
            }
            accounts = values_in(response, &keys)?;
        }
    }

    pub(super) async fn snapshot(&mut self, keys: &[u32]) -> Result<Vec<KeyValue>, Error> {
        let request = TxnRequest { success: reads_of(keys), ..TxnRequest::default() };
        values_in(call(&mut self.node, "/etcdserverpb.KV/Txn", request).await?, keys)
    }

    /// Writes all keys in one transaction.
    async fn put_if(&mut self, compare: Vec<Compare>, keys: &[u32]) -> Result<(), Error> {
        let success = keys.iter().map(|key| RequestOp::put(self.put_request(*key))).collect();
        let request = TxnRequest { compare, success, failure: Vec::new() };
        let response: TxnResponse = call(&mut self.node, "/etcdserverpb.KV/Txn", request).await?;
        if !response.succeeded {
            return Err(format!("CAS failed: unexpected revision of keys {keys:?}").into());
        }
        for key in keys {
            self.revisions[*key as usize].store(response.header.revision, Relaxed);
        }
        Ok(())
    }

    fn put_request(&self, key: u32) -> PutRequest {
        PutRequest { key: key_name(key), value: self.data.random_value() }
    }
}

fn reads_of(keys: &[u32]) -> Vec<RequestOp> {
    let read = |key: &u32| RequestOp {
        request_range: Some(RangeRequest { key: key_name(*key) }),
        request_put: None,
    };
    keys.iter().map(read).collect()
}

fn values_in(response: TxnResponse, keys: &[u32]) -> Result<Vec<KeyValue>, Error> {
    let ranges = response.responses.into_iter().filter_map(|response| response.response_range);
    let values = Vec::from_iter(ranges.flat_map(|range| range.kvs));
    if values.len() == keys.len() {
        Ok(values)
    } else {
        Err(format!("one of the keys {keys:?} is missing").into())
    }
}

async fn channel(port: u16) -> Result<Grpc<Channel>, Error> {
    Ok(Grpc::new(Channel::from_shared(format!("http://127.0.0.1:{port}"))?.timeout(TIMEOUT).connect().await?))
}

async fn call<Response: Message + Default + 'static>(
    node: &mut Grpc<Channel>,
    method: &'static str,
    request: impl Message + 'static,
) -> Result<Response, Error> {
    node.ready().await?;
    let path = PathAndQuery::from_static(method);
    Ok(node.unary(tonic::Request::new(request), path, ProstCodec::default()).await?.into_inner())
}
