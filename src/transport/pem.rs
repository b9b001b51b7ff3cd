//! A lenient PEM parser (RFC 7468).
//!
//! Editors, environment variables and secret stores may add a byte-order mark, quotes or spaces to PEM data,
//! or strip its line breaks. Base64 contains none of those characters, so we can safely normalise each block
//! before decoding it.
//!
//! **Error messages are fixed strings.** The PEM libraries' errors quote their input, which may be a private
//! key, so we never pass them on.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// Base64 characters per line in a normalised block.
const LINE_CHARS: usize = 64;

/// The base64 encoding of [`BEGIN`], without the last characters, which depend on what follows.
const BEGIN_IN_BASE64: &str = "LS0tLS1CRUdJTi";

const CORRUPT: &str = "its PEM data is corrupt; copy the original file again";

/// The blocks of a PEM text.
pub(super) struct Pem(Vec<Block>);

struct Block {
    /// The label after BEGIN, such as `CERTIFICATE`.
    label: String,
    /// The whole block, normalised to lines of 64 characters.
    text: String,
}

/// An error message. Never quotes the input.
pub(super) type Problem = &'static str;

impl Pem {
    /// Extracts the PEM blocks and ignores any text around them.
    pub(super) fn read(bytes: &[u8]) -> Result<Pem, Problem> {
        let text = String::from_utf8_lossy(bytes);
        let mut blocks = Vec::new();
        let mut rest = &*text;
        while let Some((_, after)) = rest.split_once(BEGIN) {
            let (label, after) = after.split_once(DASHES).ok_or(CORRUPT)?;
            let (body, after) =
                after.split_once(END).ok_or("its PEM data is truncated: the -----END line is missing")?;
            let (end, after) = after.split_once(DASHES).ok_or(CORRUPT)?;
            if label != end {
                return Err(CORRUPT);
            }
            blocks.push(Block::new(label, body));
            rest = after;
        }
        if blocks.is_empty() { Err(explain_missing_block(bytes, &text)) } else { Ok(Pem(blocks)) }
    }

    /// The certificates as one PEM text, without any keys.
    pub(super) fn certificate_text(&self) -> String {
        let certificates = self.0.iter().filter(|block| block.label == "CERTIFICATE");
        certificates.map(|block| block.text.as_str()).collect()
    }

    /// All certificates, in file order.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Problem> {
        let text = self.certificate_text();
        if text.is_empty() {
            return Err(match self.keys().next() {
                Some(_) => "it contains a private key but no certificate: were two files mixed up?",
                None => "it contains no certificate (no BEGIN CERTIFICATE block)",
            });
        }
        CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(|_| CORRUPT)
    }

    /// The first private key.
    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>, Problem> {
        let key = self.keys().next().ok_or("it contains no private key (no BEGIN PRIVATE KEY block)")?;
        // Old versions of OpenSSL mark encryption in a header within the block.
        if key.label.starts_with("ENCRYPTED") || key.text.contains(",ENCRYPTED") {
            return Err(
                "its private key is encrypted, which is not supported: decrypt it with `openssl pkey`",
            );
        }
        if key.label.starts_with("OPENSSH") {
            return Err("its private key is in OpenSSH format: convert a copy to PEM with \
                 `ssh-keygen -p -m PKCS8 -f COPY`");
        }
        PrivateKeyDer::from_pem_slice(key.text.as_bytes()).map_err(|_| CORRUPT)
    }

    fn keys(&self) -> impl Iterator<Item = &Block> {
        self.0.iter().filter(|block| block.label.ends_with("PRIVATE KEY"))
    }
}

impl Block {
    fn new(label: &str, body: &str) -> Block {
        let mut text = format!("{BEGIN}{label}{DASHES}\n");
        let mut column = 0;
        let mut characters = body.chars().peekable();
        while let Some(character) = characters.next() {
            if character == '\\' {
                // A line break written as an escape sequence.
                characters.next_if(|next| matches!(next, 'n' | 'r' | 't'));
            } else if !character.is_whitespace() && !matches!(character, '"' | '\'') {
                if column == LINE_CHARS {
                    text.push('\n');
                    column = 0;
                }
                text.push(character);
                column += 1;
            }
        }
        text += &format!("\n{END}{label}{DASHES}\n");
        Block { label: label.to_owned(), text }
    }
}

/// Whether `text` contains all or part of a private key. Such text must never appear in messages.
pub fn holds_private_key(text: &str) -> bool {
    text.contains("PRIVATE KEY-----")
}

/// Explains why no block was found.
fn explain_missing_block(bytes: &[u8], text: &str) -> Problem {
    match bytes {
        [] => "it is empty",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "it is in UTF-16: save it as UTF-8",
        // An ASN.1 SEQUENCE with a long-form length, which is how a DER certificate or key starts.
        [0x30, 0x81 | 0x82, ..] => "it is in binary (DER) format: convert it to PEM with `openssl`",
        _ if text.trim_start().starts_with(BEGIN_IN_BASE64) => {
            "it is base64-encoded PEM: decode it with `base64 -d`"
        }
        _ => "it is not in PEM format (no -----BEGIN and -----END lines)",
    }
}

#[cfg(test)]
mod tests {
    use super::super::authority::Authority;
    use super::*;

    /// Variants of a text as editors, shells and secret stores produce them.
    fn mangled(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let with = |from: &str, to: &str| text.replace(from, to).into_bytes();
        vec![
            ("as it was", text.into()),
            ("no line breaks", with("\n", "")),
            ("blanks for line breaks", with("\n", " ")),
            ("\\n for line breaks", with("\n", "\\n")),
            ("\\r\\n for line breaks", with("\n", "\\r\\n")),
            ("\\\\n for line breaks", with("\n", "\\\\n")),
            ("CR LF", with("\n", "\r\n")),
            ("CR", with("\n", "\r")),
            ("indented", with("\n", "\n    ")),
            ("empty lines", with("\n", "\n\n")),
            ("byte-order mark", format!("\u{feff}{text}").into()),
            ("blanks in front", format!(" \t\n{text}").into()),
            ("quoted", format!("\"{}\"", text.replace('\n', "\\n")).into()),
            ("quoted lines", with("\n", "'\n'")),
        ]
    }

    #[test]
    fn mangled_pem_is_parsed() {
        let issued = Authority::create("test").unwrap().issue_node("c", "n1").unwrap();
        for text in [&issued.chain, &issued.key] {
            for (how, bytes) in mangled(text) {
                let read = Pem::read(&bytes).unwrap();
                assert!(read.0.len() == 1 && read.0[0].text == *text, "{how}");
            }
        }
        let all = format!("notes\n{}and\n{}{}", issued.ca, issued.key, issued.chain);
        for (how, bytes) in mangled(&all) {
            let read = Pem::read(&bytes).unwrap();
            assert_eq!(read.certificates().unwrap().len(), 2, "{how}");
            assert_eq!(read.certificate_text(), format!("{}{}", issued.ca, issued.chain), "{how}");
            assert!(read.key().is_ok(), "{how}");
        }
    }

    #[test]
    fn errors_name_the_problem() {
        let issued = Authority::create("test").unwrap().issue_node("c", "n1").unwrap();
        let key = |bytes: &[u8]| Pem::read(bytes).and_then(|pem| pem.key()).unwrap_err();
        let certificates = |bytes: &[u8]| Pem::read(bytes).and_then(|pem| pem.certificates()).unwrap_err();
        let der = Pem::read(issued.chain.as_bytes()).unwrap().certificates().unwrap().remove(0);
        for (problem, words) in [
            (key(b""), "empty"),
            (key(b"hello"), "not in PEM format"),
            (key(&der), "DER"),
            (key(b"\xff\xfe-\0-\0"), "UTF-16"),
            (key(b"LS0tLS1CRUdJTiBQUklWQVRF"), "base64 -d"),
            (key(&issued.key.as_bytes()[..100]), "truncated"),
            (key(issued.key.replace("END P", "END Q").as_bytes()), "corrupt"),
            (key(issued.key.replace("MIG", "M*G").as_bytes()), "corrupt"),
            (key(issued.chain.as_bytes()), "no private key"),
            (key(issued.key.replace("PRIVATE", "ENCRYPTED PRIVATE").as_bytes()), "encrypted"),
            (certificates(issued.key.as_bytes()), "mixed up"),
        ] {
            assert!(problem.contains(words), "{problem:?} should say {words:?}");
        }
    }
}
