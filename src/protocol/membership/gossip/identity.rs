//! Defends this node's own entry, and detects processes that share an id or a name.

use std::time::Duration;

use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::Entry;
use starling_core::time::Moment;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::MemberUpdate;

use crate::membership::effect::Effect;
use crate::membership::env::Env;
use crate::membership::messages;
use crate::membership::persistence::MetadataWriter;
use crate::membership::runs::Runs;
use crate::membership::table::MergeResult;

/// If other nodes send this many conflicting entries for this node's id within [`CONFLICT_WINDOW`], the entries
/// cannot be leftovers from an earlier run: another process is running with the same id.
const CONFLICTS_MAX: usize = 3;
const CONFLICT_WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Identity {
    /// When this node received entries for its own id and incarnation that it did not write.
    conflicts: Vec<Moment>,
}

impl Identity {
    /// Merges an update about this node. Only this node may write its own entry, so if the update is newer,
    /// this node supersedes it with a higher version. If the update reports this node as suspect or down,
    /// this node refutes that. Returns whether the local entry is newer than the update.
    pub(super) fn merge(
        &mut self,
        update: MemberUpdate,
        runs: &Runs,
        writer: &mut MetadataWriter,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) -> bool {
        let own = env.table.own().clone();
        let mut theirs = update.entry;
        if theirs.phase > own.phase {
            // The phase is the only field of an entry that other nodes may write.
            env.table.write_own(Entry { phase: theirs.phase, ..own.clone() });
            writer.ring_entries.mark_unsaved(env.id);
            env.spread(env.id);
        }
        if theirs.amnesia > own.amnesia && theirs.age() > own.age() {
            // This node makes its amnesia generation durable before sending it. A higher generation must
            // therefore come from a later process, which took over this node's identity without its data.
            // This process has been replaced and must exit.
            out.push(Effect::Fenced(theirs.amnesia));
            return false;
        }
        if theirs.amnesia < own.amnesia && theirs.age() >= own.age() && !runs.claim().is_confirmed {
            // This directory may be left over from an abandoned recovery. Superseding the entry would then make
            // the node's current process exit, so wait until the members have confirmed the directory.
            return false;
        }
        theirs.phase = own.phase;
        env.table.pin(&mut theirs);
        if theirs.age() > own.age() || (theirs.age() == own.age() && theirs != own) {
            self.outbid(theirs.age(), writer, env, out);
        } else if theirs.age() == own.age() && update.health != Health::Alive {
            env.refute();
        }
        // Do not reply while a higher incarnation is being written. The reply would still carry the old
        // entry, and the two nodes would send the same entries back and forth at network speed.
        env.table.own().age() > theirs.age()
    }

    /// Supersedes a newer entry for this node that this process did not write. Such an entry is either left
    /// over from an earlier run of which the disk has no record, or comes from another process running on a
    /// copy of the data.
    fn outbid(
        &mut self,
        (incarnation, version): (Incarnation, u32),
        writer: &mut MetadataWriter,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) {
        let now = env.now.monotonic;
        let own = Entry { version: version.saturating_add(1), ..env.table.own().clone() };
        if incarnation > own.incarnation {
            writer.save_incarnation(Entry { incarnation, ..own }, out);
        } else {
            env.table.write_own(own);
            env.spread(env.id);
            self.conflicts.push(now);
        }
        self.conflicts.retain(|at| now.since(*at) < CONFLICT_WINDOW);
        if self.conflicts.len() >= CONFLICTS_MAX {
            env.warn(messages::second_process(env.table.own()), out);
        }
    }
}

/// Warns if merging another member's entry has revealed two processes with its id, or two live members with its name.
pub(super) fn warn_of_duplicates(id: NodeId, merged: MergeResult, env: &mut Env, out: &mut Vec<Effect>) {
    if merged.has_conflict {
        let name = env.table.entry(id).map_or_else(|| id.to_string(), |entry| entry.name.to_string());
        env.warn(messages::two_processes(&name), out);
    }
    let is_live =
        |entry: &&Entry| matches!(env.table.health(entry.id), Some(Health::Alive | Health::Suspect));
    if merged.is_new
        && let Some(entry) = env.table.entry(id).filter(is_live)
        && let Some(text) = messages::duplicate_name(env.table.named(&entry.name).filter(is_live))
    {
        env.warn(text, out);
    }
}
