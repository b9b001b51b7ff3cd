//! AWS Signature Version 4. Bodies are left unsigned, which saves Garage from hashing them.

use hyper::http::request::Builder;
use hyper::{Method, Request};
use ring::{digest, hmac};
use time::OffsetDateTime;

/// The credentials of the benchmark's temporary cluster.
pub(crate) const KEY_ID: &str = "GK000000000000000000000001";
pub(crate) const SECRET: &str = "0000000000000000000000000000000000000000000000000000000000000001";
pub(crate) const REGION: &str = "garage";

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";
const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// `path` and `query` must need no escaping, and `query` may have at most one parameter.
pub(super) fn signed(method: Method, host: &str, path: &str, query: &str) -> Builder {
    let now = OffsetDateTime::now_utc();
    let day = format!("{}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
    let moment = format!("{day}T{:02}{:02}{:02}Z", now.hour(), now.minute(), now.second());
    let headers = format!("host:{host}\nx-amz-content-sha256:{PAYLOAD}\nx-amz-date:{moment}\n");
    let canonical = [method.as_str(), path, query, &headers, SIGNED_HEADERS, PAYLOAD].join("\n");
    let scope = format!("{day}/{REGION}/k2v/aws4_request");
    let hash = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
    let text = [ALGORITHM, &moment, &scope, &hash].join("\n");
    let sign = |key: Vec<u8>, part: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    };
    let signature =
        hex(&scope.split('/').chain([&text[..]]).fold(format!("AWS4{SECRET}").into_bytes(), sign));
    let authorization = format!(
        "{ALGORITHM} Credential={KEY_ID}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}"
    );
    Request::builder()
        .method(method)
        .uri(if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") })
        .header("host", host)
        .header("x-amz-content-sha256", PAYLOAD)
        .header("x-amz-date", moment)
        .header("authorization", authorization)
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}
