//! The address of a Redis server: `redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DB]`.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use crate::namespace::DATABASES;

const PORT_DEFAULT: u16 = 6379;

/// Displays without its credentials. Errors never quote them either.
#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    pub has_tls: bool,
    pub(super) user: Option<Bytes>,
    pub password: Option<Bytes>,
    /// Without the brackets of an IPv6 address.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: u8,
}

impl Url {
    /// Whether `text` is meant as a URL, even if it is not a valid one.
    pub fn is_url(text: &str) -> bool {
        split_scheme(text).is_some()
    }
}

/// Returns whether the scheme has TLS, and the rest of the URL.
fn split_scheme(text: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    match &*scheme.to_ascii_lowercase() {
        "redis" | "valkey" => Some((false, rest)),
        "rediss" | "valkeys" => Some((true, rest)),
        _ => None,
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Url, String> {
        let wrong =
            |what: &str| format!("{what}; expected redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss://");
        let (has_tls, rest) = split_scheme(text).ok_or_else(|| wrong("unknown scheme"))?;
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // As in `redis-cli`, a single word is the password.
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let decode = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        if rest.contains('?') {
            return Err(wrong("the URL has options"));
        }
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| wrong("the port is not valid"))?),
            None => (address, PORT_DEFAULT),
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        if host.is_empty() {
            return Err(wrong("the host is missing"));
        }
        let database = if database.is_empty() { Some(0) } else { database.parse().ok() };
        let database = database.filter(|database| *database < DATABASES);
        let database = database.ok_or_else(|| wrong("the database must be a number from 0 to 15"))?;
        Ok(Url { has_tls, user: decode(user), password: decode(password), host, port, database })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Url { host, port, database, .. } = self;
        let scheme = if self.has_tls { "rediss" } else { "redis" };
        let (open, close) = if host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "{scheme}://{open}{host}{close}:{port}/{database}")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parts_are_optional_and_credentials_are_decoded() {
        for (text, shown, user, password) in [
            ("redis://db", "redis://db:6379/0", None, None),
            ("rediss://:p%40ss@db:1/15", "rediss://db:1/15", None, Some("p@ss")),
            ("valkey://ada:a:/@?@[::1]/", "redis://[::1]:6379/0", Some("ada"), Some("a:/@?")),
            ("redis://secret@[::1]:7", "redis://[::1]:7/0", None, Some("secret")),
        ] {
            let url: Url = text.parse().unwrap();
            assert_eq!(url.to_string(), shown);
            assert_eq!((url.user, url.password), (user.map(Bytes::from), password.map(Bytes::from)));
        }
        for text in ["redis://", "redis://db:x", "redis://db/16", "redis://db?db=1", "http://db"] {
            assert!(text.parse::<Url>().is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(1_000))]

        #[test]
        fn password_is_never_shown(before in r"[a:/@%\[]{0,4}", after in r"[a1:/@?%\[\]é]{0,8}") {
            let parsed = format!("redis://{before}hunter2@{after}").parse::<Url>();
            prop_assert!(!parsed.map_or_else(|error| error, |url| url.to_string()).contains("hunter2"));
        }
    }
}
