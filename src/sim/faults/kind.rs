//! The kinds of fault and their command-line names.

/// A kind of fault: either an individual event, or a condition that lasts for the whole safety phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A machine loses power and restarts.
    Crash,
    /// A node shuts down cleanly and restarts.
    Stop,
    /// A process is suspended for a while.
    Pause,
    /// The network splits into two or three groups, or into two groups that share one node.
    Partition,
    /// A node or group of nodes can send but not receive, or the reverse.
    OneWay,
    /// One link or a random set of links is dropped, or each node can reach only its two neighbours.
    Odd,
    /// A link delays every message by seconds.
    Clog,
    /// A wall clock jumps.
    Jump,
    /// One node's wall clock is wrong, possibly from the start, and jumps. The others stay right.
    WrongClock,
    /// The machine with the one wrong clock is a virtual machine, and is paused. Its monotonic clock stops too, and its
    /// wall clock may stay behind.
    VmPause,
    /// All wall clocks jump by the same amount.
    Step,
    /// A disk becomes slow.
    SlowDisk,
    /// A sync fails. The node must exit, because it cannot know what reached the disk.
    SyncError,
    /// A disk is full for a while: writes are refused, reads continue.
    FullDisk,
    /// The clients pause for a while.
    Idle,
    /// Runs a scripted sequence of faults and requests; see `schedules.rs`. Called `figures` on the command
    /// line.
    Schedules,
    /// Condition: machines lose power right after their disk applied a write, before it is durable.
    CrashApplied,
    /// Condition: machines lose power right after a sync.
    CrashDurable,
    /// Condition: messages take longer, some much longer.
    Delay,
    /// Condition: messages are lost.
    Loss,
    /// Condition: messages arrive twice.
    Duplicate,
    /// Condition: messages are reordered.
    Reorder,
    /// Condition: syncs take longer.
    Sync,
    /// Condition: client requests and responses are lost.
    ClientLoss,
    /// Condition: wall clocks have an offset.
    Skew,
    /// Condition: monotonic clocks run too fast or too slow.
    Drift,
    /// A bit flips in a stored record, or a record is missing when the store is opened. Affects one node at a
    /// time, and only records that all other replicas have, unless faults are aimed.
    Rot,
    /// Condition: machines restart with an empty disk. A second disk is not lost until the first has been
    /// rebuilt, except with four or more replicas.
    LostDisk,
    /// Condition: machines restart with corruption in the middle of the log, which is handled like a lost
    /// disk.
    RotLog,
    /// Condition: messages that carry records are delivered again much later, even if the receiver has
    /// restarted.
    Echo,
    /// Condition: machines restart from a stale copy of their disk, often taken just before they lost power.
    /// A copy is used only if other nodes can detect that it is stale. The machine may later restart from its
    /// original disk, which by then is stale too.
    Backup,
    /// A second process starts from a copy of a running node's directory.
    Clone,
    /// Condition: a running machine is occasionally partitioned, and its node is recovered on another
    /// machine. The network then heals while the old process (the zombie) and the new one are both running.
    Zombie,
    /// A member leaves, is removed or changes weight, the replication factor changes, or a ring change is
    /// cancelled. In addition, some nodes join after bootstrap.
    Ring,
    /// Condition: faults follow the keys that are in use, and hold them in [fragile states](crate::coverage). All
    /// features run, and tombstone GC starts after seconds.
    Aim,
    /// Condition: the nodes run on three machines. The nodes of a machine are a zone, share a clock, and crash and
    /// pause together. Has no effect if the ring changes.
    SharedHost,
    /// Condition: once in the run, a machine is cut off for longer than any record remembers an operation. The safety
    /// phase is extended by that time, during which keys get few operations.
    Outage,
}

/// All kinds with their command-line names.
pub const FAULT_KINDS: [(FaultKind, &str); 37] = [
    (FaultKind::Crash, "crash"),
    (FaultKind::Stop, "stop"),
    (FaultKind::Pause, "pause"),
    (FaultKind::Partition, "partition"),
    (FaultKind::OneWay, "one-way"),
    (FaultKind::Odd, "odd"),
    (FaultKind::Clog, "clog"),
    (FaultKind::Jump, "jump"),
    (FaultKind::WrongClock, "wrong-clock"),
    (FaultKind::Step, "step"),
    (FaultKind::SlowDisk, "slow-disk"),
    (FaultKind::SyncError, "sync-error"),
    (FaultKind::FullDisk, "full-disk"),
    (FaultKind::Idle, "idle"),
    (FaultKind::Schedules, "figures"),
    (FaultKind::CrashApplied, "crash-applied"),
    (FaultKind::CrashDurable, "crash-durable"),
    (FaultKind::Delay, "delay"),
    (FaultKind::Loss, "loss"),
    (FaultKind::Duplicate, "duplicate"),
    (FaultKind::Reorder, "reorder"),
    (FaultKind::Sync, "sync"),
    (FaultKind::ClientLoss, "client-loss"),
    (FaultKind::Skew, "skew"),
    (FaultKind::Drift, "drift"),
    (FaultKind::Rot, "rot"),
    (FaultKind::LostDisk, "lost-disk"),
    (FaultKind::RotLog, "rot-log"),
    (FaultKind::Echo, "echo"),
    (FaultKind::Backup, "backup"),
    (FaultKind::Clone, "clone"),
    (FaultKind::Zombie, "zombie"),
    (FaultKind::Ring, "ring"),
    (FaultKind::Aim, "aim"),
    (FaultKind::VmPause, "vm-pause"),
    (FaultKind::SharedHost, "shared-host"),
    (FaultKind::Outage, "outage"),
];

impl FaultKind {
    /// The command-line name.
    #[must_use]
    pub fn name(self) -> &'static str {
        FAULT_KINDS.iter().find(|(kind, _)| *kind == self).map_or("?", |(_, name)| name)
    }

    /// Parses a command-line name.
    #[must_use]
    pub fn of_name(name: &str) -> Option<FaultKind> {
        FAULT_KINDS.iter().find(|(_, known)| *known == name).map(|(kind, _)| *kind)
    }

    /// Whether this kind applies throughout the safety phase, rather than being injected at random intervals.
    #[must_use]
    pub fn is_condition(self) -> bool {
        self >= FaultKind::CrashApplied
            && !matches!(self, FaultKind::Rot | FaultKind::Clone | FaultKind::Ring)
    }

    /// How many seeds in 1,000 enable this kind.
    pub(super) fn per_mille(self) -> u32 {
        match self {
            FaultKind::Delay | FaultKind::Sync | FaultKind::Skew => 750,
            FaultKind::Loss => 600,
            FaultKind::Drift => 650,
            FaultKind::Aim => 300,
            FaultKind::WrongClock => 250,
            // Seeds with aimed faults drop this kind again, which leaves about 150.
            FaultKind::Step => 215,
            FaultKind::Zombie | FaultKind::Ring => 150,
            // Of the seeds with one wrong clock.
            FaultKind::VmPause => 700,
            // Of the seeds without ring changes.
            FaultKind::SharedHost | FaultKind::Outage => 220,
            kind if kind.is_condition() => 500,
            _ => 400,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_kinds_match() {
        for (kind, name) in FAULT_KINDS {
            assert_eq!((FaultKind::of_name(name), kind.name()), (Some(kind), name));
        }
        assert_eq!(FaultKind::of_name("earthquake"), None);
    }
}
