//! Bearer tokens. The token file holds only their hashes, in one line per token:
//!
//! ```text
//! NAME ROLE [prefixes=SCOPE] [expires=UNIX_SECONDS] SHA256
//! ```
//!
//! Releases that cannot enforce the optional fields reject the file. The hash comes last, so that a
//! truncated line is malformed rather than unlimited.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

use ring::digest::{SHA256, digest};
use starling_core::access::Snapshot;
use starling_core::access::{KeyId, Kind};
use starling_transport::access::from_rights;
use starling_transport::{Role, Scope, small_file};

/// Makes tokens recognisable, for example to secret scanners.
pub(super) const PREFIX: &str = "starling_";

/// A token's permissions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Grant {
    pub role: Role,
    pub scope: Scope,
    /// When the token expires, in seconds since the Unix epoch.
    pub expires: Option<i64>,
}

impl Grant {
    /// A grant that is valid from now on.
    pub fn new(role: Role, scope: Scope, ttl: Option<Duration>) -> Grant {
        Grant { role, scope, expires: ttl.map(|ttl| unix_seconds().saturating_add_unsigned(ttl.as_secs())) }
    }

    fn parse(role: &str, limits: &[&str]) -> Option<Grant> {
        let mut grant = Grant::from(role.to_lowercase().parse::<Role>().ok()?);
        for limit in limits {
            match limit.split_once('=')? {
                ("prefixes", scope) if !grant.scope.is_limited() => grant.scope = scope.parse().ok()?,
                ("expires", time) if grant.expires.is_none() => grant.expires = Some(time.parse().ok()?),
                _ => return None,
            }
        }
        Some(grant)
    }

    /// The optional fields of the token's line.
    fn limits(&self) -> String {
        let scope = self.scope.is_limited().then(|| format!(" prefixes={}", self.scope));
        scope.into_iter().chain(self.expires.map(|at| format!(" expires={at}"))).collect()
    }
}

impl From<Role> for Grant {
    fn from(role: Role) -> Grant {
        Grant::new(role, Scope::default(), None)
    }
}

/// The tokens that a node accepts: a map from token hash to name and grant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(BTreeMap<String, (String, Grant)>);

impl Tokens {
    /// A set of one token.
    pub fn only(token: &str, name: &str, grant: Grant) -> Tokens {
        Tokens(BTreeMap::from([(sha256(token), (name.to_owned(), grant))]))
    }

    /// Loads a token file. Errors never quote its contents.
    pub fn load(path: &Path) -> Result<Tokens, String> {
        let parsed = small_file::read_to_string(path)
            .map_err(|error| error.to_string())
            .and_then(|text| Tokens::parse(&text));
        parsed.map_err(|why| format!("cannot load the token file {}: {why}", path.display()))
    }

    /// Parses the contents of a token file.
    pub fn parse(text: &str) -> Result<Tokens, String> {
        let mut tokens = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            let is_hash = |hash: &str| hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
            match words(line)[..] {
                [] => {}
                [name, role, ref limits @ .., hash]
                    if is_hash(hash)
                        && let Some(grant) = Grant::parse(role, limits) =>
                {
                    tokens.insert(hash.to_lowercase(), (name.to_owned(), grant));
                }
                _ => {
                    return Err(format!(
                        "line {number} is malformed: expected NAME ROLE SHA256, as written by \
                         `starling token add`"
                    ));
                }
            }
        }
        Ok(Tokens(tokens))
    }

    /// Looks up a token's name and grant, here and in the cluster's access list. The lookup time depends only on the
    /// token's hash, so it reveals nothing about valid tokens.
    pub fn holder_of(&self, token: &str, list: Option<&Snapshot>) -> Result<(String, Grant), &'static str> {
        let id = id_of(token);
        let listed = || {
            let listed = list?.valid.get(&id)?;
            let Kind::Token(rights) = &listed.kind else { return None };
            let (role, scope) = from_rights(rights)?;
            Some((listed.name.clone(), Grant { role, scope, expires: rights.expires }))
        };
        match listed().or_else(|| self.0.get(&hex(&id.0)).cloned()).filter(|_| !token.is_empty()) {
            None => Err("this server does not recognise the token"),
            Some((_, grant)) if grant.expires.is_some_and(|at| at < unix_seconds()) => {
                Err("the token has expired: issue a new one with `starling token`")
            }
            Some(holder) => Ok(holder),
        }
    }

    /// Name and grant of each token.
    pub fn holders(&self) -> impl Iterator<Item = &(String, Grant)> {
        self.0.values()
    }

    /// A short hash that identifies this set of tokens.
    pub fn fingerprint(&self) -> String {
        let all: String = self
            .0
            .iter()
            .map(|(hash, (_, grant))| format!("{hash}{}{}", grant.role, grant.limits()))
            .collect();
        if all.is_empty() { "none".to_owned() } else { sha256(&all)[..8].to_owned() }
    }
}

/// Splits a line of the token file into words, dropping any comment.
pub fn words(line: &str) -> Vec<&str> {
    line.trim_start_matches('\u{feff}').split_whitespace().take_while(|word| !word.starts_with('#')).collect()
}

/// Generates a token, and returns it with its line for the token file.
pub fn generate(name: &str, grant: &Grant) -> Result<(String, String), getrandom::Error> {
    let mut secret = [0; 24];
    getrandom::fill(&mut secret)?;
    let token = format!("{PREFIX}{}", hex(&secret));
    let line = format!("{name} {}{} {}\n", grant.role, grant.limits(), sha256(&token));
    Ok((token, line))
}

fn unix_seconds() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

/// A token's id in the access list.
pub fn id_of(token: &str) -> KeyId {
    let hash = digest(&SHA256, token.as_bytes());
    KeyId(std::array::from_fn(|at| hash.as_ref()[at]))
}

fn sha256(text: &str) -> String {
    hex(&id_of(text).0)
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_may_have_bom_and_crlf_and_errors_do_not_leak_tokens() {
        let (token, line) = generate("app", &Role::Writer.into()).unwrap();
        // The output of `printf abc | sha256sum`.
        let abc = "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD";
        let text = format!("\u{feff}# tokens\r\n\r\n{line}own\tReader  {abc} # by hand");
        let tokens = Tokens::parse(&text).unwrap();
        assert_eq!(
            [&token, "abc", abc].map(|token| tokens.holder_of(token, None).ok().map(|(_, grant)| grant.role)),
            [Some(Role::Writer), Some(Role::Reader), None]
        );
        for end in 1..line.len() - 1 {
            assert!(Tokens::parse(&line[..end]).is_err());
        }
        assert!(!Tokens::parse(&format!("app writer {token}")).unwrap_err().contains(&token));
    }

    #[test]
    fn limits_survive_the_file_and_cannot_be_cut_off() {
        let grant = Grant::new(
            Role::Reader,
            Scope::of_prefixes(["a b/", "#"]).unwrap(),
            Some(Duration::from_secs(600)),
        );
        let (token, line) = generate("app", &grant).unwrap();
        assert_eq!(Tokens::parse(&line).unwrap().holder_of(&token, None).unwrap().1, grant);
        assert!((1..line.len() - 1).all(|end| Tokens::parse(&line[..end]).is_err()));
        assert!(Tokens::parse(&line.replace("prefixes", "prefix")).is_err());
    }
}
