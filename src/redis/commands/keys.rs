//! Commands on a key of any type.

use bytes::Bytes;
use starling_client::AtomicEntry;

use crate::error::Result;
use crate::resp::Reply;
use crate::value;

pub(super) fn del(entry: &mut AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    let existed = entry.value().is_some();
    entry.delete();
    Ok(existed.into())
}

pub(super) fn exists(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    Ok(entry.value().is_some().into())
}

pub(super) fn type_of(entry: &AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    value::type_name(entry).map(Reply::status)
}
