//! Bearer tokens. The token file has one `NAME ROLE SHA256` line per token, so it does not reveal the tokens
//! themselves.

use std::collections::BTreeMap;
use std::path::Path;

use ring::digest::{SHA256, digest};
use starling_transport::Role;

/// Makes tokens recognisable, for example to secret scanners.
pub(super) const PREFIX: &str = "starling_";

/// The tokens that a node accepts: a map from token hash to name and role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(BTreeMap<String, (String, Role)>);

impl Tokens {
    /// Loads a token file. Errors never quote its contents.
    pub fn load(path: &Path) -> Result<Tokens, String> {
        let parsed = std::fs::read_to_string(path)
            .map_err(|error| error.to_string())
            .and_then(|text| Tokens::parse(&text));
        parsed.map_err(|why| format!("cannot load the token file {}: {why}", path.display()))
    }

    fn parse(text: &str) -> Result<Tokens, String> {
        let mut tokens = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            let is_hash = |hash: &str| hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
            match words(line)[..] {
                [] => {}
                [name, role, hash]
                    if is_hash(hash)
                        && let Ok(role) = role.to_lowercase().parse() =>
                {
                    tokens.insert(hash.to_lowercase(), (name.to_owned(), role));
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

    /// Looks up a token's role. The lookup time depends only on the token's hash, so it reveals nothing about
    /// valid tokens.
    pub(super) fn role_of(&self, token: &str) -> Option<Role> {
        self.0.get(&sha256(token)).filter(|_| !token.is_empty()).map(|(_, role)| *role)
    }

    /// Name and role of each token.
    pub fn holders(&self) -> impl Iterator<Item = &(String, Role)> {
        self.0.values()
    }

    /// A short hash that identifies this set of tokens.
    pub fn fingerprint(&self) -> String {
        let all: String = self.0.iter().map(|(hash, (_, role))| format!("{hash}{role}")).collect();
        if all.is_empty() { "none".to_owned() } else { sha256(&all)[..8].to_owned() }
    }
}

/// Splits a line of the token file into words, dropping any comment.
pub fn words(line: &str) -> Vec<&str> {
    line.trim_start_matches('\u{feff}').split_whitespace().take_while(|word| !word.starts_with('#')).collect()
}

/// Generates a token, and returns it with its line for the token file.
pub fn generate(name: &str, role: Role) -> Result<(String, String), getrandom::Error> {
    let mut secret = [0; 24];
    getrandom::fill(&mut secret)?;
    let token = format!("{PREFIX}{}", hex(&secret));
    let line = format!("{name} {role} {}\n", sha256(&token));
    Ok((token, line))
}

fn sha256(text: &str) -> String {
    hex(digest(&SHA256, text.as_bytes()).as_ref())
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
        let (token, line) = generate("app", Role::Writer).unwrap();
        // The output of `printf abc | sha256sum`.
        let abc = "BA7816BF8F01CFEA414140DE5DAE2223B00361A396177A9CB410FF61F20015AD";
        let text = format!("\u{feff}# tokens\r\n\r\n{line}own\tReader  {abc} # by hand");
        let tokens = Tokens::parse(&text).unwrap();
        assert_eq!(
            [&token, "abc", abc].map(|token| tokens.role_of(token)),
            [Some(Role::Writer), Some(Role::Reader), None]
        );
        for end in 1..line.len() - 1 {
            assert!(Tokens::parse(&line[..end]).is_err());
        }
        assert!(!Tokens::parse(&format!("app writer {token}")).unwrap_err().contains(&token));
    }
}
