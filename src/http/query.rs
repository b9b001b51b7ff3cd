//! Query string parsing. Values are bytes, because keys can be binary.

use std::collections::BTreeMap;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::error::HttpError;

#[derive(Debug)]
pub(super) struct Query(BTreeMap<&'static str, Bytes>);

impl Query {
    /// Rejects unknown parameters: ignoring a misspelt `ttl` would store a value for ever.
    pub(super) fn parse(text: &str, known: &[&'static str]) -> Result<Query, HttpError> {
        let mut values = BTreeMap::new();
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(name) = known.iter().find(|known| known.eq_ignore_ascii_case(name)) else {
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                return Err(HttpError::bad_request(format!(
                    "unknown parameter {name:?}; this request accepts {known}"
                )));
            };
            if values.insert(*name, percent_decode_str(&value.replace('+', " ")).collect()).is_some() {
                return Err(HttpError::bad_request(format!("duplicate parameter {name}")));
            }
        }
        Ok(Query(values))
    }

    pub(super) fn bytes(&self, name: &str) -> Option<Bytes> {
        self.0.get(name).cloned()
    }

    pub(super) fn parsed<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, HttpError> {
        let parsed = self.0.get(name).map(|value| parse(&String::from_utf8_lossy(value))).transpose();
        parsed.map_err(|why| HttpError::bad_request(format!("{name}: {why}")))
    }

    /// A boolean parameter that defaults to false.
    pub(super) fn flag(&self, name: &str) -> Result<bool, HttpError> {
        Ok(self.boolean(name)?.unwrap_or(false))
    }

    /// An optional boolean parameter. The name alone means true.
    pub(super) fn boolean(&self, name: &str) -> Result<Option<bool>, HttpError> {
        let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
            "" | "true" | "1" | "yes" => Ok(true),
            "false" | "0" | "no" => Ok(false),
            _ => Err(format!("expected true or false, got {text:?}")),
        };
        self.parsed(name, parse)
    }
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn any_bytes_round_trip_and_parsing_never_panics() {
        let mut rng = Rng::from_number(1);
        for _ in 0..5_000 {
            let bytes: Vec<u8> = (0..rng.below(12)).map(|_| rng.bits() as u8).collect();
            let text = format!("&A={}&b", percent_encode(&bytes, NON_ALPHANUMERIC)).replace("%20", "+");
            let query = Query::parse(&text, &["a", "b"]).unwrap();
            assert!(query.bytes("a").unwrap() == bytes && query.flag("b").unwrap());
            let noise: String =
                bytes.iter().map(|byte| ['a', '=', '&', '%', '+', 'f', 'ü'][*byte as usize % 7]).collect();
            let _ = Query::parse(&noise, &["a"]).and_then(|query| query.flag("a"));
        }
        assert!(Query::parse("a=1&a=2", &["a"]).is_err() && Query::parse("tll=1s", &["ttl"]).is_err());
    }
}
