//! The file of secrets with which nodes sign the causal contexts that they give to clients. Each line is
//! either 64 hexadecimal digits or the word `founding`, which refers to the secret generated at bootstrap.
//! The first secret signs new contexts, and all of them are accepted when verifying.

use std::path::Path;

use starling_core::causality::ClusterSecret;
use starling_transport::small_file;

/// The word that refers to the secret generated at bootstrap.
pub(super) const BOOTSTRAP: &str = "founding";

/// The number of secrets is limited because a node tries every one before it rejects a context.
const SECRETS_MAX: usize = 8;

/// Reads the file. Errors never include its contents.
pub fn load(path: &Path) -> Result<Vec<Option<ClusterSecret>>, String> {
    let parsed =
        small_file::read_to_string(path).map_err(|error| error.to_string()).and_then(|text| parse(&text));
    parsed.map_err(|why| format!("cannot use the secrets file {}: {why}", path.display()))
}

fn parse(text: &str) -> Result<Vec<Option<ClusterSecret>>, String> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let secret = |(number, line): (usize, &str)| match key_of(line) {
        Some(key) => Ok(Some(ClusterSecret::new(key))),
        None if line.eq_ignore_ascii_case(BOOTSTRAP) => Ok(None),
        None => Err(format!(
            "line {number} must be a secret from `starling cert secret`, or the word {BOOTSTRAP}"
        )),
    };
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let secrets: Vec<_> = lines.map(secret).collect::<Result<_, _>>()?;
    match secrets.len() {
        1..=SECRETS_MAX => Ok(secrets),
        count => Err(format!("it contains {count} secrets, expected 1 to {SECRETS_MAX}")),
    }
}

fn key_of(line: &str) -> Option<[u8; 32]> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(line.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parser_tolerates_bom_and_whitespace_and_errors_leak_no_secret() {
        let text = format!("\u{feff}# new\r\n {} \r\n\r\nFounding", "aB".repeat(32));
        assert_eq!(parse(&text), Ok(vec![Some(ClusterSecret::new([0xab; 32])), None]));
        for (text, why) in [("", "0 secrets"), (&"ab".repeat(31), "line 1"), (&"ü".repeat(32), "line 1")] {
            assert!(parse(text).is_err_and(|error| error.contains(why) && !error.contains("abab")));
        }
    }
}
