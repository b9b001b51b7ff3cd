//! The text and JSON forms of a map.

use serde::{Deserialize, Serialize};
use starling_core::causality::Item;
use starling_core::time::WallTime;

use crate::{Text, shown};

/// One value of a field. A field with concurrent values has several.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FieldJson {
    /// Null for a plain value that was written concurrently with the map. It must not be omitted.
    #[serde(deserialize_with = "Option::deserialize")]
    name: Option<Text>,
    value: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

impl FieldJson {
    /// Converts a key's values, sorted by field. Returns `None` if the key is not a map.
    pub fn list(items: &[Item], base64: bool) -> Option<Vec<FieldJson>> {
        let json = |item: &Item| FieldJson {
            name: item.field.as_ref().map(|name| Text::of(name, base64)),
            value: Some(Text::of(&item.value, base64)),
            expires_at_ms: item.expires.map(|at| at.0),
        };
        is_map(items).then(|| by_field(items).into_iter().map(json).collect())
    }

    pub fn into_item(self) -> Result<Item, String> {
        Ok(Item {
            field: self.name.map(Text::into_bytes).transpose()?,
            value: self.value.map(Text::into_bytes).transpose()?.unwrap_or_default(),
            expires: self.expires_at_ms.map(WallTime),
        })
    }
}

/// Whether any of the values belongs to a field.
pub fn is_map(items: &[Item]) -> bool {
    items.iter().any(|item| item.field.is_some())
}

/// Sorts by field, and keeps the order of each field's values.
pub fn by_field(items: &[Item]) -> Vec<&Item> {
    let mut sorted = Vec::from_iter(items);
    sorted.sort_by_key(|item| &item.field);
    sorted
}

/// Formats a value as `FIELD=VALUE`, or as `FIELD` if it is empty.
pub fn item_text(item: &Item, base64: bool) -> String {
    let Some(name) = &item.field else { return shown(&item.value, base64) };
    let name = match str::from_utf8(name) {
        Ok(name) if !base64 && name.contains('=') => format!("{name:?}"),
        _ => shown(name, base64),
    };
    if item.value.is_empty() { name } else { format!("{name}={}", shown(&item.value, base64)) }
}

/// Formats a key's values on one line: `apple | pear` for siblings, and `{eggs=12, milk}` for a map.
pub fn values_text(items: &[Item], base64: bool) -> String {
    let sorted = by_field(items);
    let (plain, entries) = sorted.split_at(sorted.partition_point(|item| item.field.is_none()));
    let texts = |items: &[&Item]| Vec::from_iter(items.iter().map(|item| item_text(item, base64)));
    let mut values = texts(plain);
    values.extend((!entries.is_empty()).then(|| format!("{{{}}}", texts(entries).join(", "))));
    values.join(" | ")
}
