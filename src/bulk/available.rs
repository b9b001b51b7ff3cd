//! Reads what is left of a cluster that has lost its quorums: each key from one replica, and no key of a slot that has none.
//!
//! The result may be stale, and may hold part of a transaction, because tracking those needs majorities.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::{future, stream};
use starling_client::{Client, Level, ReadError, Reading};
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;

use crate::rereads::Stopped;

const NOTHING: &str = "no slot can be read. A node that has restarted while cut off from the other replicas serves nothing \
                       until it reaches them, or until `starling members remove --data-lost` has removed them";

pub(crate) struct AvailableScan<'a> {
    pub(crate) client: &'a Client,
    pub(crate) prefix: &'a str,
    pub(crate) after: Option<Bytes>,
    pub(crate) patience: Duration,
}

impl AvailableScan<'_> {
    /// Passes on pages of keys, in order. Some of those keys may not exist. Returns the slots that some page has left out.
    pub(crate) fn keys(
        &self,
        mut on_page: impl FnMut(Vec<Bytes>) -> Result<(), Stopped>,
    ) -> Result<SlotSet, Stopped> {
        let (mut after, mut unread) = (Some(self.after.clone().unwrap_or_default()), SlotSet::new());
        while let Some(last) = after {
            let list = self.client.list(self.prefix).r(Level::One).deadline(self.patience).after(last);
            let page = future::block_on(list.available())?;
            if page.gaps == SlotSet::all() {
                return Err(Stopped::Unread(NOTHING.to_owned()));
            }
            unread.unite(&page.gaps);
            on_page(page.listed.keys)?;
            after = page.listed.through;
        }
        Ok(unread)
    }

    /// Passes on the wanted keys that exist, in order. Returns the slots of which keys may be missing.
    pub(crate) fn values(
        &self,
        is_wanted: &dyn Fn(&Bytes) -> bool,
        mut on_reading: impl FnMut(&Reading) -> Result<(), Stopped>,
    ) -> Result<SlotSet, Stopped> {
        let mut failed = SlotSet::new();
        let unlisted = self.keys(|mut keys| {
            keys.retain(is_wanted);
            let get = self.client.get_many(&keys).r(Level::One).deadline(self.patience);
            for (key, reading) in keys.iter().zip(stream::block_on(get.stream())) {
                match reading {
                    Ok(reading) if reading.is_absent() => {}
                    Ok(reading) => on_reading(&reading)?,
                    // One key that cannot be read without a majority must not cost all the others.
                    Err(ReadError::Unavailable(_)) => _ = failed.insert(Slot::of_key(key)),
                    Err(refused) => return Err(refused.into()),
                }
            }
            Ok(())
        })?;
        Ok(unlisted | &failed)
    }
}
