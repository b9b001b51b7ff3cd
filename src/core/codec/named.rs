//! For `#[serde(with = "named")]`: encodes a field as a byte string that holds MessagePack with field names. The
//! field's type can then gain fields, even inside a bincode message.

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{decode_named, encode_named_into};

pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::new();
    encode_named_into(value, &mut bytes);
    serializer.serialize_bytes(&bytes)
}

pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    decode_named(<&[u8]>::deserialize(deserializer)?).map_err(D::Error::custom)
}
