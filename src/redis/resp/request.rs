//! An incremental request parser. A request is a flat array of strings, so there is no nesting to limit, and
//! nothing is allocated for a length that the client has only announced.

use bytes::{Buf, Bytes, BytesMut};

use super::{inline, parse_integer};
use crate::limits::{ELEMENT_BYTES, LINE_BYTES_MAX};

/// A command as the client sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) name: Bytes,
    pub(crate) arguments: Vec<Bytes>,
}

impl Request {
    /// Returns `None` if there are no words.
    pub(crate) fn from_words(mut words: Vec<Bytes>) -> Option<Request> {
        (!words.is_empty()).then(|| Request { name: words.remove(0), arguments: words })
    }

    /// Approximately how much memory the request occupies.
    pub(crate) fn size(&self) -> usize {
        self.arguments.iter().chain([&self.name]).map(|word| word.len() + ELEMENT_BYTES).sum()
    }
}

/// Input after which the connection must be closed, unless a request that is too large is [skipped](Parser::skip).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProtocolError {
    Malformed(&'static str),
    TooLarge,
    /// Any web page can make a browser send HTTP to a loopback port. The lines of its body must not run as
    /// inline commands.
    Http,
}

#[derive(Default)]
pub(crate) struct Parser {
    input: BytesMut,
    /// The complete words of the current request.
    words: Vec<Bytes>,
    words_missing: usize,
    /// The [size](Request::size) of the current request so far.
    size: usize,
    /// Present while the current request is being discarded: the bytes that its current word still lacks.
    skipping: Option<usize>,
}

impl Parser {
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// The rest of a skipped request does not count.
    pub(crate) fn is_empty(&self) -> bool {
        self.skipping.is_some() || (self.input.is_empty() && self.words_missing == 0)
    }

    /// Whether a request has begun that can be [skipped](Parser::skip).
    pub(crate) fn is_inside_array(&self) -> bool {
        self.words_missing > 0 && self.skipping.is_none()
    }

    /// Discards the request that is incomplete or [too large](ProtocolError::TooLarge), and the rest of it as it
    /// arrives. Returns the command's name, which is empty if it has not been parsed.
    pub(crate) fn skip(&mut self) -> Bytes {
        (self.skipping, self.size) = (Some(0), 0);
        std::mem::take(&mut self.words).into_iter().next().unwrap_or_default()
    }

    /// Approximately how much memory the incomplete request occupies. Announced lengths do not count.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.input.len() + self.size.saturating_sub(self.words_missing.saturating_mul(ELEMENT_BYTES))
    }

    /// Returns the next request, or `None` if more input is needed. An error consumes no input, so the caller
    /// may try again with a higher limit.
    pub(crate) fn next(&mut self, size_max: usize) -> Result<Option<Request>, ProtocolError> {
        while let Some(consumed) = self.next_element(size_max)? {
            self.input.advance(consumed);
            if self.input.is_empty() || consumed > LINE_BYTES_MAX {
                // An idle connection keeps no buffer, and a few remaining bytes do not keep a large one.
                self.input = BytesMut::from(&self.input[..]);
            }
            if self.words_missing == 0 && !self.words.is_empty() {
                self.size = 0;
                return Ok(Request::from_words(std::mem::take(&mut self.words)));
            }
        }
        Ok(None)
    }

    /// Parses an array header, a string or an inline command, and returns its length.
    fn next_element(&mut self, size_max: usize) -> Result<Option<usize>, ProtocolError> {
        use ProtocolError::{Http, Malformed, TooLarge};

        if let Some(missing @ 1..) = self.skipping {
            let count = missing.min(self.input.len());
            self.skipping = Some(missing - count).filter(|missing| *missing > 0 || self.words_missing > 0);
            return Ok((count > 0).then_some(count));
        }
        let line = match memchr::memchr(b'\n', &self.input[..self.input.len().min(LINE_BYTES_MAX)]) {
            Some(end) => &self.input[..=end],
            None if self.input.len() < LINE_BYTES_MAX => return Ok(None),
            None => return Err(Malformed("too big inline request")),
        };
        let number = || line[1..].strip_suffix(b"\r\n").and_then(parse_integer);
        match (self.words_missing, line[0]) {
            (0, b'*') => {
                let count = number().ok_or(Malformed("invalid multibulk length"))?;
                let count = usize::try_from(count).unwrap_or(0);
                if self.skipping.is_none() {
                    if count > size_max / ELEMENT_BYTES {
                        return Err(TooLarge);
                    }
                    self.size = count * ELEMENT_BYTES;
                }
                self.words_missing = count;
                Ok(Some(line.len()))
            }
            (0, _) if is_http(line) => Err(Http),
            (0, _) => {
                self.words = inline::split(line).ok_or(Malformed("unbalanced quotes in request"))?;
                Ok(Some(line.len()))
            }
            (_, b'$') => {
                let length = number().and_then(|length| usize::try_from(length).ok());
                let length = length.ok_or(Malformed("invalid bulk length"))?;
                if self.skipping.is_some() {
                    self.skipping = Some(length.saturating_add(2));
                    self.words_missing -= 1;
                    return Ok(Some(line.len()));
                }
                if length > size_max.saturating_sub(self.size) {
                    return Err(TooLarge);
                }
                let end = line.len() + length + 2;
                let Some(word) = self.input.get(line.len()..end) else { return Ok(None) };
                let word = word.strip_suffix(b"\r\n").ok_or(Malformed("expected CRLF after a string"))?;
                // A copy, so that a word that is kept does not keep the whole input buffer alive.
                self.words.push(Bytes::copy_from_slice(word));
                self.words_missing -= 1;
                self.size += length;
                Ok(Some(end))
            }
            _ => Err(Malformed("expected '$'")),
        }
    }
}

fn is_http(line: &[u8]) -> bool {
    line.get(..5)
        .is_some_and(|start| start.eq_ignore_ascii_case(b"POST ") || start.eq_ignore_ascii_case(b"Host:"))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::resp::{Protocol, Reply};

    fn parse(input: &[u8], chunk_bytes: usize) -> (Vec<Request>, Option<ProtocolError>) {
        let (mut parser, mut requests) = (Parser::default(), Vec::new());
        for chunk in input.chunks(chunk_bytes) {
            parser.feed(chunk);
            while let Some(parsed) = parser.next(1_000).transpose() {
                match parsed {
                    Ok(request) => requests.push(request),
                    Err(error) => return (requests, Some(error)),
                }
            }
        }
        (requests, None)
    }

    #[test]
    fn bad_input_is_refused_before_its_body_arrives() {
        for (input, error) in [
            ("*9223372036854775807\r\n", ProtocolError::TooLarge),
            ("*1\r\n$9223372036854775807\r\n", ProtocolError::TooLarge),
            ("*2\r\n$1\r\na\r\n$936\r\n", ProtocolError::TooLarge),
            ("*1\r\n*1\r\n", ProtocolError::Malformed("expected '$'")),
            ("*1\r\n$-1\r\n", ProtocolError::Malformed("invalid bulk length")),
            (&"a".repeat(LINE_BYTES_MAX), ProtocolError::Malformed("too big inline request")),
            ("POST / HTTP/1.1\r\n", ProtocolError::Http),
            ("PUT / HTTP/1.1\r\nhost: localhost\r\n", ProtocolError::Http),
        ] {
            assert_eq!(parse(input.as_bytes(), 4_096).1, Some(error), "{input}");
        }
    }

    fn fragment() -> impl Strategy<Value = Vec<u8>> {
        let tokens = vec![
            "*1\r\n",
            "*2\r\n",
            "*-1\r\n",
            "$0\r\n\r\n",
            "$1\r\na\r\n",
            "$3\r\n",
            "*",
            "$",
            "\r\n",
            "\n",
            "-",
            "1",
            "999999999",
            "\"",
            "'",
            "\\",
            "\\x",
            " ",
        ];
        prop_oneof![9 => select(tokens).prop_map(Vec::from), 1 => vec(any::<u8>(), 0..4)]
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(2_000))]

        #[test]
        fn requests_survive_any_fragmentation(
            sent in vec(vec(fragment().prop_map(Bytes::from), 0..5), 0..5),
            chunk_bytes in 1..40_usize,
        ) {
            let mut input = BytesMut::new();
            for words in &sent {
                Reply::array(words.clone()).encode(Protocol::Resp2, &mut input);
            }
            let expected = sent.into_iter().filter_map(Request::from_words).collect();
            prop_assert_eq!(parse(&input, chunk_bytes), (expected, None));
        }

        #[test]
        fn skipping_a_large_request_keeps_the_others_and_buffers_nothing(
            sent in vec(vec(vec(any::<u8>(), 0..40).prop_map(Bytes::from), 1..6), 0..6),
            chunk_bytes in 1..40_usize,
        ) {
            const SIZE_MAX: usize = 4 * ELEMENT_BYTES;
            let (mut input, mut parser, mut parsed) = (BytesMut::new(), Parser::default(), Vec::new());
            for words in &sent {
                Reply::array(words.clone()).encode(Protocol::Resp2, &mut input);
            }
            for chunk in input.chunks(chunk_bytes) {
                parser.feed(chunk);
                while let Some(result) = parser.next(SIZE_MAX).transpose() {
                    parsed.push(result.inspect_err(|_| drop(parser.skip())));
                }
                prop_assert!(parser.skipping.is_none() || parser.buffered_bytes() < "$40\r\n".len());
            }
            let check = |request: Request| if request.size() > SIZE_MAX { Err(ProtocolError::TooLarge) } else { Ok(request) };
            prop_assert_eq!(parsed, Vec::from_iter(sent.into_iter().filter_map(Request::from_words).map(check)));
            prop_assert!(parser.is_empty() && parser.skipping.is_none());
        }

        #[test]
        fn garbage_parses_the_same_however_it_is_split(input in vec(fragment(), 0..30), chunk in 1..8_usize) {
            prop_assert_eq!(parse(&input.concat(), chunk), parse(&input.concat(), usize::MAX));
        }
    }
}
