//! RESP, the Redis serialization protocol. Requests are the same in versions 2 and 3; replies differ.

mod inline;
mod number;
mod read_reply;
mod reply;
mod request;

pub(crate) use number::{format_float, parse_float, parse_integer, split_exponent};
pub(crate) use read_reply::read_reply;
pub(crate) use reply::{Protocol, Reply};
pub(crate) use request::{Parser, ProtocolError, Request};
