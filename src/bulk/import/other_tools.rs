//! Recognises the exports of other tools, whose encodings an import does not decode.

use memchr::memchr_iter;

const CONSUL: &str = "this looks like an export of Consul, whose values are base64 and are stored undecoded; convert it \
                      with jq -c '.[] | {key, value: {base64: .value}}' FILE";

const CONSUL_API: &str = "this looks like a response of Consul's API, whose values are base64 and are stored undecoded; \
                          convert it with jq -c '.[] | {key: .Key, value: {base64: (.Value // \"\")}}' FILE";

const ETCD: &str = "this looks like the output of etcdctl, whose keys and values are base64, which an import does not \
                    decode; convert that output with jq -c '.kvs[] | {key: {base64: .key}, value: {base64: (.value // \"\")}}' FILE";

const DYNAMODB: &str = "this looks like an export of DynamoDB, which wraps each attribute in its type; choose two, as in \
                        jq -c '.Item | {key: .id.S, value: .body.S}' FILE";

const DYNAMODB_SCAN: &str = "this looks like a scan of DynamoDB, which wraps each attribute in its type; choose two, as in \
                             jq -c '.Items[] | {key: .id.S, value: .body.S}' FILE";

const CASSANDRA: &str = "this looks like the backslash escapes of Cassandra's COPY TO, which an import does not decode; \
                         docs/applications/import.md shows how to convert the file";

const SQL: &str = r"\N is stored as text, although it means NULL in a dump of PostgreSQL or MySQL, whose other backslash escapes are not decoded either; export CSV instead";

/// Advice for a JSON object that has this field, and no key or no value.
pub(super) fn of_container(field: &str) -> Option<&'static str> {
    match field {
        "kvs" | "mod_revision" => Some(ETCD),
        "Item" => Some(DYNAMODB),
        "Items" => Some(DYNAMODB_SCAN),
        _ => None,
    }
}

/// A warning for a JSON record that has this value and this other field.
pub(super) fn of_field(field: &str, value: &[u8]) -> Option<&'static str> {
    let is_base64 =
        || !value.is_empty() && starling_text::parse_bytes(&String::from_utf8_lossy(value), true).is_ok();
    match field {
        "create_revision" | "mod_revision" => Some(ETCD),
        "flags" if is_base64() => Some(CONSUL),
        "ModifyIndex" if is_base64() => Some(CONSUL_API),
        _ => None,
    }
}

/// A warning for a value in any format.
pub(super) fn of_value(value: &[u8]) -> Option<&'static str> {
    match value {
        br"\N" => Some(SQL),
        [b'{', b'"', b'S' | b'N' | b'B', b'"', b':', b'"', text @ .., b'"', b'}']
            if !text.contains(&b',') =>
        {
            Some(DYNAMODB)
        }
        _ => None,
    }
}

/// A warning for the text of a CSV row. Windows paths, and JSON with properly doubled quotes, do not count.
pub(super) fn of_csv_row(row: &[u8], delimiter: u8) -> Option<&'static str> {
    let is_boundary = |byte: &u8| [b'"', b'\r', b'\n', delimiter].contains(byte);
    let is_escape = |at: usize| match &row[at + 1..] {
        [b'"', next, ..] => !is_boundary(next),
        [b'\\', b'n' | b'r' | b't', ..] => !row[..at].last().is_none_or(is_boundary),
        rest => rest.starts_with(br"\\\"),
    };
    memchr_iter(b'\\', row).any(is_escape).then_some(CASSANDRA)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clear_marks_cause_a_warning() {
        for row in [r#"a,say \"hi\""#, r#"a,"x, \"y\"""#, r"a,two\\nlines", r"a,C:\\\\dir"] {
            assert_eq!(of_csv_row(row.as_bytes(), b','), Some(CASSANDRA), "{row}");
        }
        for row in [r"a,C:\new\table", r#""C:\dir\",b"#, r"a,\\nas\share", r#"a,"{""say"":""\""hi\""\n""}""#]
        {
            assert_eq!(of_csv_row(row.as_bytes(), b','), None, "{row}");
        }
        assert_eq!(
            [&b"ZGI="[..], b"not base64!", b""].map(|value| of_field("flags", value)),
            [Some(CONSUL), None, None]
        );
        assert_eq!(
            [r#"{"S":"x"}"#, r#"{"S":"x","M":"y"}"#].map(|value| of_value(value.as_bytes())),
            [Some(DYNAMODB), None]
        );
    }
}
