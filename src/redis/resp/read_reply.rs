//! Reads the RESP2 replies of another server, for imports.

use std::io::{self, BufRead, ErrorKind, Read};

use super::{Reply, parse_integer};
use crate::error::Error;
use crate::limits::{ELEMENT_BYTES, LINE_BYTES_MAX, NESTING_MAX};

/// A reply of more than `bytes_max` is consumed, and returned as [`Error::VALUE_TOO_LARGE`].
pub(crate) fn read_reply(input: &mut impl BufRead, bytes_max: usize) -> io::Result<Reply> {
    let mut reader = Reader { input, bytes_left: Some(bytes_max) };
    let reply = reader.reply(0)?;
    Ok(if reader.bytes_left.is_some() { reply } else { Reply::Error(Error::VALUE_TOO_LARGE) })
}

struct Reader<'a, R> {
    input: &'a mut R,
    /// `None` once the reply is too large to keep.
    bytes_left: Option<usize>,
}

impl<R: BufRead> Reader<'_, R> {
    fn reply(&mut self, depth: usize) -> io::Result<Reply> {
        let line = self.line()?;
        let (marker, rest) = line.split_first().ok_or_else(malformed)?;
        let text = || String::from_utf8_lossy(rest).into_owned().into();
        self.reserve(ELEMENT_BYTES + rest.len());
        Ok(match (marker, parse_integer(rest)) {
            (b'+', _) => Reply::Status(text()),
            (b'-', _) => Reply::Error(Error(text())),
            (b':', Some(number)) => Reply::Integer(number),
            (b'$' | b'*', Some(-1)) => Reply::Null,
            (b'$', Some(length @ 0..)) => self.string(length as u64)?,
            (b'*', Some(count @ 0..)) if depth < NESTING_MAX => {
                let mut items = Vec::new();
                for _ in 0..count {
                    let item = self.reply(depth + 1)?;
                    items.extend(self.bytes_left.map(|_| item));
                }
                Reply::Array(items)
            }
            _ => return Err(malformed()),
        })
    }

    fn string(&mut self, length: u64) -> io::Result<Reply> {
        self.reserve(usize::try_from(length).unwrap_or(usize::MAX));
        let (mut bytes, mut contents) = (Vec::new(), self.input.by_ref().take(length));
        match self.bytes_left {
            Some(_) => contents.read_to_end(&mut bytes).map(drop)?,
            None => io::copy(&mut contents, &mut io::sink()).map(drop)?,
        }
        if self.line()?.is_empty() { Ok(Reply::Bulk(bytes.into())) } else { Err(malformed()) }
    }

    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        if self.input.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)? == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"));
        }
        line.strip_suffix(b"\r\n").map(<[u8]>::to_vec).ok_or_else(malformed)
    }

    fn reserve(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.and_then(|left| left.checked_sub(bytes));
    }
}

fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the reply is not in the Redis protocol")
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::resp::Protocol;

    fn replies() -> impl Strategy<Value = Reply> {
        let bulk = vec(any::<u8>(), 0..40).prop_map(|bytes| Reply::Bulk(bytes.into()));
        let leaf =
            prop_oneof![Just(Reply::OK), Just(Reply::Null), any::<i64>().prop_map(Reply::Integer), bulk];
        leaf.prop_recursive(3, 20, 5, |item| vec(item, 0..5).prop_map(Reply::Array))
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(2_000))]

        #[test]
        fn reply_is_consumed_exactly_even_if_it_is_too_large(reply in replies()) {
            let mut encoded = BytesMut::new();
            (0..2).for_each(|_| reply.encode(Protocol::Resp2, &mut encoded));
            let mut input = &encoded[..];
            prop_assert_eq!(read_reply(&mut input, reply.size() - 1)?, Reply::Error(Error::VALUE_TOO_LARGE));
            prop_assert_eq!(read_reply(&mut input, usize::MAX)?, reply);
            prop_assert!(input.is_empty());
        }

        #[test]
        fn arbitrary_input_stays_within_the_limit(input in r"([*$:+x-](-1|0|1|2|999999999999)?(\r\n)?){0,12}") {
            let reply = read_reply(&mut input.as_bytes(), 200);
            prop_assert!(reply.ok().is_none_or(|reply| reply.size() <= 200));
        }
    }
}
