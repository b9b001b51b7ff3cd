//! The character encodings of scenario files.

/// Decodes a scenario file, which is UTF-8, or UTF-16 with a byte-order mark.
pub fn decode(bytes: Vec<u8>) -> Result<String, &'static str> {
    let from_bytes: fn([u8; 2]) -> u16 = match bytes.as_slice() {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).map_err(|_| "not valid UTF-8; save the file as UTF-8"),
    };
    let (units, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(units.iter().copied().map(from_bytes)).collect::<Result<String, _>>();
    text.ok().filter(|_| rest.is_empty()).ok_or("not valid UTF-16; save the file as UTF-8")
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
