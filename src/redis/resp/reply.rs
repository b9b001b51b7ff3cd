//! Replies and their encoding.

use std::borrow::Cow;
use std::fmt::{Display, Write};

use bytes::{BufMut, Bytes, BytesMut};

use super::format_float;
use crate::error::{Error, Result};
use crate::limits::ELEMENT_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Resp2 = 2,
    Resp3 = 3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Status(Cow<'static, str>),
    Error(Error),
    Integer(i64),
    Bulk(Bytes),
    /// A formatted number, which RESP2 sends as a string.
    Double(Bytes),
    Null,
    /// For example the reply to an aborted `EXEC`. Only RESP2 distinguishes it from `Null`.
    NullArray,
    Array(Vec<Reply>),
    /// Alternating keys and values, which RESP2 sends as an array.
    Map(Vec<Reply>),
    /// Like `Map`, but RESP3 sends an array of pairs.
    Pairs(Vec<Reply>),
    Set(Vec<Reply>),
}

impl Reply {
    pub(crate) const OK: Reply = Reply::status("OK");

    pub(crate) const fn status(text: &'static str) -> Reply {
        Reply::Status(Cow::Borrowed(text))
    }

    pub(crate) fn text(text: impl Display) -> Reply {
        Reply::Bulk(text.to_string().into())
    }

    pub(crate) fn double(number: f64) -> Reply {
        Reply::Double(format_float(number).into())
    }

    pub(crate) fn array(items: impl IntoIterator<Item = impl Into<Reply>>) -> Reply {
        Reply::Array(items.into_iter().map(Into::into).collect())
    }

    pub(crate) fn map(pairs: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Reply>)>) -> Reply {
        Reply::Map(
            pairs.into_iter().flat_map(|(key, value)| [Reply::Bulk(key.into()), value.into()]).collect(),
        )
    }

    pub(crate) fn error(&self) -> Option<&Error> {
        if let Reply::Error(error) = self { Some(error) } else { None }
    }

    /// Approximately how much memory the reply occupies.
    pub(crate) fn size(&self) -> usize {
        let contents = match self {
            Reply::Status(text) | Reply::Error(Error(text)) => text.len(),
            Reply::Bulk(bytes) | Reply::Double(bytes) => bytes.len(),
            Reply::Array(items) | Reply::Map(items) | Reply::Pairs(items) | Reply::Set(items) => {
                items.iter().map(Reply::size).sum()
            }
            Reply::Integer(_) | Reply::Null | Reply::NullArray => 0,
        };
        ELEMENT_BYTES + contents
    }

    pub(crate) fn encode(&self, protocol: Protocol, output: &mut BytesMut) {
        match (self, protocol) {
            (Reply::Status(text), _) => put_text(b'+', text, output),
            (Reply::Error(Error(text)), _) => put_text(b'-', text, output),
            (Reply::Integer(number), _) => put_number(':', number, output),
            (Reply::Double(text), Protocol::Resp3) => put_text(b',', &String::from_utf8_lossy(text), output),
            (Reply::Bulk(bytes) | Reply::Double(bytes), _) => {
                put_number('$', bytes.len(), output);
                output.put_slice(bytes);
                output.put_slice(b"\r\n");
            }
            (Reply::Null | Reply::NullArray, Protocol::Resp3) => output.put_slice(b"_\r\n"),
            (Reply::Null, Protocol::Resp2) => output.put_slice(b"$-1\r\n"),
            (Reply::NullArray, Protocol::Resp2) => output.put_slice(b"*-1\r\n"),
            (Reply::Map(items), Protocol::Resp3) => put_items('%', items.len() / 2, items, protocol, output),
            (Reply::Set(items), Protocol::Resp3) => put_items('~', items.len(), items, protocol, output),
            (Reply::Pairs(items), Protocol::Resp3) => {
                put_number('*', items.len() / 2, output);
                items.chunks(2).for_each(|pair| put_items('*', 2, pair, protocol, output));
            }
            (Reply::Array(items) | Reply::Map(items) | Reply::Pairs(items) | Reply::Set(items), _) => {
                put_items('*', items.len(), items, protocol, output);
            }
        }
    }
}

fn put_items(marker: char, count: usize, items: &[Reply], protocol: Protocol, output: &mut BytesMut) {
    put_number(marker, count, output);
    items.iter().for_each(|item| item.encode(protocol, output));
}

/// The text may quote a client's input, in which a line break would start a forged reply.
fn put_text(marker: u8, text: &str, output: &mut BytesMut) {
    output.put_u8(marker);
    output.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    output.put_slice(b"\r\n");
}

fn put_number(marker: char, number: impl Display, output: &mut BytesMut) {
    write!(output, "{marker}{number}\r\n").expect("the buffer grows as needed");
}

impl From<Bytes> for Reply {
    fn from(bytes: Bytes) -> Reply {
        Reply::Bulk(bytes)
    }
}

impl From<Option<Bytes>> for Reply {
    fn from(bytes: Option<Bytes>) -> Reply {
        bytes.map_or(Reply::Null, Reply::Bulk)
    }
}

impl From<usize> for Reply {
    fn from(count: usize) -> Reply {
        Reply::Integer(count as i64)
    }
}

impl From<bool> for Reply {
    fn from(flag: bool) -> Reply {
        Reply::Integer(flag.into())
    }
}

impl From<Result<Reply>> for Reply {
    fn from(result: Result<Reply>) -> Reply {
        result.unwrap_or_else(Reply::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocols_differ_in_maps_and_nulls_and_errors_stay_on_one_line() {
        let error = Reply::Error(Error::generic("a\r\n+OK"));
        let reply = Reply::array([Reply::map([("k", Reply::Null)]), Reply::NullArray, error]);
        for (protocol, expected) in [
            (Protocol::Resp2, "*3\r\n*2\r\n$1\r\nk\r\n$-1\r\n*-1\r\n-ERR a  +OK\r\n"),
            (Protocol::Resp3, "*3\r\n%1\r\n$1\r\nk\r\n_\r\n_\r\n-ERR a  +OK\r\n"),
        ] {
            let mut output = BytesMut::new();
            reply.encode(protocol, &mut output);
            assert_eq!(output, expected);
        }
    }
}
