//! Recognises the files of other tools, in order to say how to convert them. An import never decodes them.

use std::path::Path;

use starling_text::parse_bytes;

use super::escapes::NULL;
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

const SQL: &str =
    r"\N means NULL in a dump of PostgreSQL or MySQL; leave out such rows, or give them a value";

pub(super) const TAR_HEADER_BYTES: usize = 512;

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
        _ if is_tar(head) => Some("it is a tar archive; extract it first"),
        _ if let Some((_, why)) = MAGIC.iter().find(|(magic, _)| head.starts_with(magic)) => Some(why),
        [b'*', b'0'..=b'9', b'\r', b'\n', b'$', ..] => Some(REDIS),
        _ if has_encoding => None,
        [1..=255, 0, 1..=255, 0, ..] => {
            Some("it looks like UTF-16 without a byte-order mark; pass --encoding utf-16le")
        }
        [0, 1..=255, 0, 1..=255, ..] => {
            Some("it looks like UTF-16 without a byte-order mark; pass --encoding utf-16be")
        }
        [0, ..] | [_, 0, ..] => {
            Some("it starts with NUL bytes, so it is not UTF-8 text; convert it with iconv")
        }
        _ => None,
    }
}

/// Verifies the checksum of a tar header, because the oldest tar format has no magic bytes.
fn is_tar(head: &[u8]) -> bool {
    let Some(header) = head.get(..TAR_HEADER_BYTES).filter(|header| header.contains(&0)) else {
        return false;
    };
    let (before, checksum, after) = (&header[..148], &header[148..156], &header[156..]);
    let sum = before.iter().chain(&[b' '; 8]).chain(after).map(|byte| u32::from(*byte)).sum();
    u32::from_str_radix(String::from_utf8_lossy(checksum).trim_matches([' ', '\0']), 8) == Ok(sum)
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
        NULL => Some(SQL),
        [b'{', b'"', b'S' | b'N' | b'B', b'"', b':', b'"', text @ .., b'"', b'}']
            if !text.contains(&b',') =>
        {
            Some(DYNAMODB)
        }
        _ => None,
    }
}
