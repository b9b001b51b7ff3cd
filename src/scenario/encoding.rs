//! The character encodings of scenario files.

/// Decodes a scenario file, which is UTF-8, or UTF-16 with a byte-order mark.
pub fn decode(bytes: Vec<u8>) -> Result<String, &'static str> {
    let (text, _, is_invalid) = encoding_rs::UTF_8.decode(&bytes);
    if is_invalid { Err("not valid UTF-8 or UTF-16; save the file as UTF-8") } else { Ok(text.into_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scenario;

    #[test]
    fn reads_scenarios_in_common_encodings() {
        let script = "nodes 3\r\nat 1s put a ä\r\n";
        let utf16 = |encode: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{script}").encode_utf16().flat_map(encode).collect::<Vec<u8>>()
        };
        let marked = format!("\u{feff}{script}").into_bytes();
        let plain = Scenario::parse(&script.replace('\r', "")).unwrap();
        for bytes in [script.into(), marked, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(Scenario::parse(&decode(bytes).unwrap()), Ok(plain.clone()));
        }
        assert!(decode(b"put a \xe4".to_vec()).unwrap_err().contains("UTF-8"));
        assert!(decode(b"\xff\xfea".to_vec()).unwrap_err().contains("UTF-16"));
    }
}
