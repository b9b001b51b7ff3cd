//! Maps: keys whose fields merge by themselves after a partition.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_core::causality::Item;
use starling_core::wire::client::{MapEdit, ReadAnswer};

use crate::client::Client;
use crate::client::bytes_of;
use crate::requests::get::Get;
use crate::requests::put::Put;
use crate::results::context::Context;
use crate::results::reading::Reading;

/// The most data in one write of [`Client::replace_with_items`], unless a single item is larger.
const ITEMS_BYTES_MAX: usize = 1_200 << 10;

/// An upper bound for the encoding of an item, apart from its name and value.
const ITEM_OVERHEAD_BYTES: usize = 64;

/// An observed-remove map in one key. Created by [`Client::map`] and [`Client::map_with`].
///
/// Edits work at any consistency level, and need no merge function. After a partition, every addition is there, a
/// removed field stays removed, and a put wins over a concurrent removal. A set is a map with empty values.
///
/// In the [`Receipt`](crate::Receipt) of an edit, `siblings` is the number of the field's values, and `context` is
/// the one that you passed, if any: only a read returns a context for [`Client::map_with`].
/// See `docs/applications/maps.md` for the limits.
#[derive(Clone, Debug)]
#[must_use = "a `Map` does nothing until one of its operations is awaited"]
pub struct Map {
    client: Client,
    key: Bytes,
    seen: Option<Context>,
}

/// One value of a map's field.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldValue {
    /// The value, which is empty for a member of a set.
    pub value: Bytes,
    /// When the value expires, if it has a TTL.
    pub expires: Option<SystemTime>,
}

impl Client {
    /// Returns a handle for the map in a key. Each edit first reads the map at its own consistency level, and
    /// replaces or removes only the values that this read saw.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use starling::client::Level;
    ///
    /// let cart = client.map("cart:7");
    /// cart.put("eggs", "12").w(Level::One).await?;
    /// cart.remove("milk").w(Level::One).await?;
    /// for (item, amounts) in cart.get().await?.fields() {
    ///     println!("{item:?}: {:?}", amounts[0].value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn map(&self, key: impl AsRef<[u8]>) -> Map {
        Map { client: self.clone(), key: bytes_of(key), seen: None }
    }

    /// Like [`map`](Client::map), but each edit replaces or removes exactly the values of its field that an
    /// earlier read returned. The edit may have to wait until a replica that it can reach has caught up with
    /// that read.
    pub fn map_with(&self, seen: &Context) -> Map {
        Map { client: self.clone(), key: seen.key().clone(), seen: Some(seen.clone()) }
    }

    /// The writes that replace everything that a read returned with `items`. Only a map that merges have grown
    /// past the size limit needs more than one.
    #[doc(hidden)]
    pub fn replace_with_items(&self, seen: &Context, items: &[Item]) -> Vec<Put> {
        let (mut batches, mut bytes): (Vec<Vec<Item>>, usize) = (Vec::new(), 0);
        for item in items {
            let size = item.size() + ITEM_OVERHEAD_BYTES;
            bytes += size;
            match batches.last_mut().filter(|_| bytes <= ITEMS_BYTES_MAX) {
                Some(batch) => batch.push(item.clone()),
                None => {
                    batches.push(vec![item.clone()]);
                    bytes = size;
                }
            }
        }
        let write =
            |items| self.write(seen.key().clone(), MapEdit::whole(items, seen.token().cloned()).into());
        batches.into_iter().map(write).collect()
    }
}

impl Map {
    /// Sets a field. [`Put::ttl`] applies to this value alone.
    pub fn put(&self, field: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put {
        self.edit(MapEdit::field(bytes_of(field), Some(value.into())))
    }

    /// Removes a field. Succeeds even if there is no such field.
    pub fn remove(&self, field: impl AsRef<[u8]>) -> Put {
        self.edit(MapEdit::field(bytes_of(field), None))
    }

    /// Reads the map. Call [`Reading::fields`] on the result.
    pub fn get(&self) -> Get {
        self.client.get(&self.key).coordinated()
    }

    fn edit(&self, edit: MapEdit) -> Put {
        let edit = if let Some(seen) = &self.seen { edit.with_context(seen.token().cloned()) } else { edit };
        self.client.write(self.key.clone(), edit.into())
    }
}

impl Reading {
    /// Returns the fields of a [map](Map). Each has at least one value, and several, oldest first, if it was put
    /// concurrently. The result is empty if the key is absent or not a map.
    #[must_use]
    pub fn fields(&self) -> BTreeMap<Bytes, Vec<FieldValue>> {
        let mut fields: BTreeMap<Bytes, Vec<FieldValue>> = BTreeMap::new();
        for Item { field, value, expires } in self.items() {
            let Some(name) = field else { continue };
            let expires =
                expires.and_then(|at| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(at.0)));
            fields.entry(name).or_default().push(FieldValue { value, expires });
        }
        fields
    }

    /// The values with their fields and expiry times, oldest first.
    #[doc(hidden)]
    #[must_use]
    pub fn items(&self) -> Vec<Item> {
        ReadAnswer::from(self.clone()).items()
    }
}
