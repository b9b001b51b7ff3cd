//! Access control: keeps other websites and other local users away from the lab.

use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::{HeaderMap, StatusCode};
use subtle::ConstantTimeEq;

use super::Refusal;

/// The secret in the URL that the lab prints.
pub(super) struct Token(String);

impl Token {
    pub(super) fn random() -> Result<Token, String> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| format!("cannot generate a token: {error}"))?;
        Ok(Token(format!("{:032x}", u128::from_le_bytes(random))))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Rejects a request that does not carry the token.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        if given.is_some_and(|given| given.ct_eq(self.0.as_bytes()).into()) {
            return Ok(());
        }
        let why = "The access token in this URL is missing or wrong. Type `web` at the lab's prompt, and \
                   open the full URL that it prints.";
        Err((StatusCode::FORBIDDEN, why.to_owned()))
    }
}

/// Rejects cross-origin requests, and requests whose `Host` is not a loopback name. A website can send the
/// latter by pointing its own host name at 127.0.0.1 (DNS rebinding). Any port is accepted, so that `ssh -L`
/// works.
pub(super) fn check_site(headers: &HeaderMap) -> Result<(), Refusal> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default().to_lowercase();
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(&*host, |(name, _)| name);
    if !["127.0.0.1", "localhost", "[::1]"].contains(&name) {
        return Err((StatusCode::FORBIDDEN, "the host name must be 127.0.0.1 or localhost".to_owned()));
    }
    if headers.get(ORIGIN).is_some_and(|origin| *origin != format!("http://{host}")) {
        return Err((StatusCode::FORBIDDEN, "cross-origin requests are not allowed".to_owned()));
    }
    Ok(())
}
