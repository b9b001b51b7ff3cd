//! Recognises the files of other tools, in order to say how to convert them. An import never decodes them.

use std::path::Path;

use memchr::memchr_iter;
use starling_text::parse_bytes;

use super::options::extension;

const REDIS: &str = "it holds Redis data (RDB, AOF or RESP). Start redis-server on an RDB or AOF file, and run \
    starling import redis://127.0.0.1:6379. Send a file of commands to a gateway with redis-cli --pipe";

const CONSUL: &str = "this looks like an export of Consul, whose values are base64; convert it with \
    jq -c '.[] | {key, value: {base64: .value}, flags: (if .flags == 0 then null else .flags end)}' FILE";

const CONSUL_API: &str = "this looks like a response of Consul's API, whose values are base64; convert it with \
    jq -c '.[] | select(.Session == null) | {key: .Key, value: {base64: (.Value // \"\")}}' FILE";

const ETCD: &str = "this looks like the output of etcdctl, whose keys and values are base64; convert it with jq -c \
    '.kvs[] | select((.lease // 0) == 0) | {key: {base64: .key}, value: {base64: (.value // \"\")}}' FILE";

const DYNAMODB: &str = "this looks like data of DynamoDB, which wraps each attribute in its type; name its partition \
    key, sort key and value in \
    jq -c '(.Item // .Items[]) | {key: ([.id[], .sort[]?] | join(\"/\")), value: .body.S}' FILE";

const CASSANDRA: &str = "this looks like the backslash escapes of Cassandra's COPY TO; docs/applications/import.md \
    shows how to convert the file";

const SQL: &str = r"\N means NULL in a dump of PostgreSQL or MySQL, whose backslash escapes an import does not decode; export CSV instead";

pub(super) fn of_name(path: &Path) -> Option<&'static str> {
    let is_redis = matches!(&*extension(path), "rdb" | "aof" | "manifest") || path.ends_with("appendonlydir");
    is_redis.then_some(REDIS)
}

/// Why input that starts with these bytes is not text.
pub(super) fn of_first_bytes(head: &[u8], has_encoding: bool) -> Option<&'static str> {
    const MAGIC: &[(&[u8], &str)] = &[
        (b"\x1f\x8b", "it is compressed; pass --compression gzip"),
        (b"\x28\xb5\x2f\xfd", "it is compressed; pass --compression zstd"),
        (b"P*M\x18", "it is compressed; pass --compression zstd"),
        (b"BZh91AY&SY", "it is compressed; use bzip2 -dc FILE | starling import -"),
        (b"\xfd7zXZ\0", "it is compressed; use xz -dc FILE | starling import -"),
        (b"\x04\x22\x4d\x18", "it is compressed; use lz4 -dc FILE | starling import -"),
        (b"7z\xbc\xaf", "it is a 7z archive; extract it first"),
        (b"PK\x03\x04", "it is a workbook or a ZIP archive; save the sheet as CSV, or extract the archive"),
        (b"\xd0\xcf\x11\xe0", "it is an Excel workbook; save the sheet as CSV"),
        (b"\xff\xfe\0\0", "it is UTF-32; use iconv -f UTF-32 -t UTF-8 FILE | starling import -"),
    ];
    match head {
        _ if let Some((_, why)) = MAGIC.iter().find(|(magic, _)| head.starts_with(magic)) => Some(why),
        [b'*', b'0'..=b'9', b'\r', b'\n', b'$', ..] => Some(REDIS),
        [0, ..] | [_, 0, ..] if !has_encoding => Some(
            "it starts with NUL bytes, as UTF-16 without a byte-order mark does; pass --encoding utf-16le, utf-16be \
             or binary, or convert it with iconv",
        ),
        _ => None,
    }
}

/// Advice for a JSON object that has this field, and no key or no value.
pub(super) fn of_container(field: &str) -> Option<&'static str> {
    match field {
        "kvs" | "mod_revision" => Some(ETCD),
        "Item" | "Items" => Some(DYNAMODB),
        _ => None,
    }
}

/// The fault of a JSON record that has this value, as it is written, and this other field.
pub(super) fn of_field(field: &str, value: &str) -> Option<&'static str> {
    let is_base64 = || serde_json::from_str(value).is_ok_and(|text: String| parse_bytes(&text, true).is_ok());
    match field {
        "create_revision" | "mod_revision" => Some(ETCD),
        "flags" if is_base64() => Some(CONSUL),
        "ModifyIndex" if is_base64() => Some(CONSUL_API),
        _ => None,
    }
}

/// The fault of a cell, or of a JSON value as it is written.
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

/// The fault of a CSV row as it is written. Windows paths, and JSON with properly doubled quotes, do not count.
pub(super) fn of_csv_row(row: &[u8], delimiter: u8) -> Option<&'static str> {
    let is_boundary = |byte: &u8| [b'"', b'\r', b'\n', delimiter].contains(byte);
    let is_escape = |at: usize| match &row[at + 1..] {
        [b'"', next, ..] => !is_boundary(next),
        [b'\\', b'n' | b'r' | b't', ..] => !row[..at].last().is_none_or(is_boundary),
        rest => rest.starts_with(br"\\\"),
    };
    memchr_iter(b'\\', row).any(is_escape).then_some(CASSANDRA)
}
