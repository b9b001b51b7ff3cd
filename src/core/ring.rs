//! The ring: which nodes store which keys.
//!
//! Keys are not assigned to nodes directly. Each key hashes to one of 16,384 fixed *slots*, and each slot is
//! assigned to N nodes, its *replicas*. This is the Fixed Partitions pattern:
//! when membership changes, whole slots move between nodes, but no key ever changes its slot. The assignment
//! is a pure function of the member list, so nodes only have to agree on that list.
//!
//! ```text
//!   key ──xxh3──▶ 64-bit circle ──top 14 bits──▶ slot ──table lookup──▶ replicas [A, D, C]
//!
//!         0 ┌───┬───┬───┬── ··· ──┬───┐ 2⁶⁴
//!     slot  │ 0 │ 1 │ 2 │         │16383         fixed: a key never changes its slot
//!           └─┬─┴─┬─┴─┬─┴── ··· ──┴─┬─┘
//!  replicas  ADC BAD CEB           EAC          a function of the members: Ring::build
//!                                        ▲
//!   members: (node, place, zone, weight) ┘      rendezvous hashing, subject to zones and load caps
//! ```
//!
//! * [`Slot`] is one of the 16,384 equal ranges of the hash circle.
//! * [`SlotSet`] is a set of slots.
//! * [`RingMember`] is what placement knows about a node: its [`Zone`], its [`Weight`], and its *place*: the
//!   id that rendezvous hashing uses for it, which a replacement node inherits.
//! * [`Replicas`] is N, the replication factor.
//! * [`Ring`] holds the replicas of every slot; `placement` explains how they are chosen.
//! * [`Preference`] is an entry in a slot's preference list: its replicas, followed by the nodes that hold
//!   hints for them.
//!
//! The key hash, the number of slots, the fixed-point logarithm in the rendezvous score and the per-node load
//! caps together make up *placement version 1*. Nodes that computed any of them differently would disagree
//! about the replicas of a slot. Tests therefore pin the results bit for bit, and any change requires a new
//! placement version, chosen at bootstrap.

pub mod disk_space;
pub mod edit;
pub mod entry;
pub mod hash_range;
pub mod member;
pub mod placement;
pub mod preference;
mod replica_lists;
pub mod replica_sets;
pub mod replicas;
pub mod shared_slots;
pub mod slot;
mod slot_groups;
pub mod slot_set;
pub mod version;
pub mod view;

pub use member::{BadWeight, BadZone, RingMember, Weight, Zone};
pub use placement::Ring;
pub use preference::Preference;
pub use replicas::{BadReplicas, Replicas};
pub use slot::{NoSuchSlot, SLOTS, Slot, key_hash};
pub use slot_set::SlotSet;
