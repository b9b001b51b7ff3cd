//! The watches of one client form a group, which shares expiry timers and reads.

pub(crate) mod reads;
pub(crate) mod timers;

use std::sync::{Arc, Mutex, Weak};

use starling_core::time::Moment;

use self::reads::SharedReads;
use self::timers::{Timers, Watches};
use crate::lock::lock;

/// The state that the watches of a group share. It is freed with the last of them.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) timers: Mutex<Timers>,
    pub(crate) reads: SharedReads,
}

/// The group that new watches join. When it is full, they start another.
#[derive(Default)]
pub(crate) struct Groups(Mutex<Weak<Group>>);

impl Groups {
    /// Adds a watch to a group. Returns the group, and the watch's bit in it.
    pub(crate) fn join(&self) -> (Arc<Group>, Watches) {
        let mut open = lock(&self.0);
        let mut group = open.upgrade().unwrap_or_default();
        let watch = loop {
            match group.add_member() {
                Some(watch) => break watch,
                None => group = Arc::default(),
            }
        };
        *open = Arc::downgrade(&group);
        (group, watch)
    }
}

impl Group {
    /// Returns `None` if the group is full.
    fn add_member(&self) -> Option<Watches> {
        let members = &mut lock(&self.timers).current_at;
        let watch = (0..Watches::BITS).map(|bit| 1 << bit).find(|bit| !members.contains_key(bit))?;
        members.insert(watch, Moment::default());
        Some(watch)
    }
}
