//! The counts in a node's [`Status`]. Their names are public: they appear on the wire and in JSON.

use super::client::Status;

/// Each row has the variant, its name in the status and, if the count is exported to Prometheus unchanged, the
/// metric's name without the `starling_` prefix. The doc comment is then also the metric's help text.
macro_rules! counts {
    ($($(#[doc = $help:literal])+ $count:ident = $name:literal $(=> $metric:literal)?,)+) => {
        /// A count that this release knows. Nodes of other releases may report more, or fewer.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Count {
            $($(#[doc = $help])+ $count,)+
        }

        impl Count {
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Count::$count => $name,)+
                }
            }

            /// The counts that are exported without conversion, with their metric names and help texts.
            pub fn metrics() -> impl Iterator<Item = (Count, &'static str, &'static str)> {
                let all = [$((Count::$count, concat!($($metric)?), concat!($($help),+).trim_start()),)+];
                all.into_iter().filter(|(_, metric, _)| !metric.is_empty())
            }
        }
    };
}

impl Status {
    /// The value of a count; `None` if the node does not report it.
    #[doc(hidden)]
    #[must_use]
    pub fn count(&self, count: Count) -> Option<u64> {
        self.counts.iter().find(|(name, _)| name == count.name()).map(|(_, value)| *value)
    }

    /// Why the node serves none of its data. Unlike `waiting_for`, this covers a node that still forwards requests.
    #[doc(hidden)]
    #[must_use]
    pub fn why_not_serving(&self) -> Option<&str> {
        let is_closed =
            self.slots_owned > 0 && self.count(Count::SlotsUnconfirmed) == Some(self.slots_owned.into());
        let reason =
            "not serving: since its start, too few other replicas have confirmed that its data is current";
        self.waiting_for.as_deref().or(is_closed.then_some(reason))
    }
}

counts! {
    /// Times the node switched to a new actor id, because it may have lost writes or its clock jumped back.
    ActorChanges = "actor_changes" => "actor_changes_total",
    /// Paxos ballots that this node started on registers.
    Ballots = "ballots" => "ballots_total",
    /// Ballots that got a vote in one round trip. Contention makes them rarer.
    BallotsFast = "ballots_fast" => "ballots_fast_total",
    /// Memory used by the record cache.
    CachedRecordBytes = "cached_record_bytes" => "cached_record_bytes",
    /// Keys in direct reads from clients, for either values or a hash.
    DirectReads = "direct_reads" => "direct_reads_total",
    /// Size of the data directory.
    DiskBytes = "disk_bytes" => "disk_bytes",
    /// Compactions of the value log or of sled's file.
    DiskCompactions = "disk_compactions" => "disk_compactions_total",
    /// Corrupt records found. Any at all suggest a failing disk.
    DiskDamagedRecords = "disk_damaged_records" => "disk_damaged_records_total",
    /// Free space on the data directory's file system.
    DiskFreeBytes = "disk_free_bytes" => "disk_free_bytes",
    /// Free space below which writes are refused.
    DiskFreeFloorBytes = "disk_free_floor_bytes" => "disk_free_floor_bytes",
    /// 1 if free space or free inodes are too low for writes.
    DiskRefusesWrites = "disk_refuses_writes" => "disk_refuses_writes",
    /// Completed scrub passes over the store.
    DiskScrubPasses = "disk_scrub_passes" => "disk_scrub_passes_total",
    /// Bytes read by the scrub.
    DiskScrubbedBytes = "disk_scrubbed_bytes" => "disk_scrubbed_bytes_total",
    /// 1 if the latest sync of the log has taken a second or more.
    DiskSlow = "disk_slow" => "disk_slow",
    /// Bytes received by anti-entropy.
    ExchangeBytesReceived = "exchange_bytes_received" => "exchange_received_bytes_total",
    /// Bytes sent by anti-entropy.
    ExchangeBytesSent = "exchange_bytes_sent" => "exchange_sent_bytes_total",
    /// Records received by anti-entropy.
    ExchangeKeysReceived = "exchange_keys_received" => "exchange_keys_received_total",
    /// Records sent by anti-entropy.
    ExchangeKeysSent = "exchange_keys_sent" => "exchange_keys_sent_total",
    /// Peers that need an anti-entropy session because one of the two nodes was down. Only the node that
    /// initiates the session reports it.
    ExchangePeersPending = "exchange_peers_pending" => "exchange_peers_pending",
    /// Completed anti-entropy sessions that this node started.
    ExchangeRounds = "exchange_rounds" => "exchange_rounds_total",
    /// Anti-entropy sessions with no differences.
    ExchangeRoundsEqual = "exchange_rounds_equal" => "exchange_rounds_equal_total",
    /// Slots compared individually.
    ExchangeSlotsCompared = "exchange_slots_compared" => "exchange_slots_compared_total",
    /// Slots that differed in the last anti-entropy session that this node started with each peer. If it
    /// stays above 0 while no records are sent, one side has a corrupt record or slot.
    ExchangeSlotsDiffering = "exchange_slots_differing" => "exchange_slots_differing",
    /// Deletes of expired values, while GC was blocked.
    ExpiredDeletes = "expired_deletes" => "expired_deletes_total",
    /// How long the most overdue tombstone GC round has been waiting to start.
    GcLagSeconds = "gc_lag_seconds" => "gc_lag_seconds",
    /// Size of the hints held by this node, including their memory overhead.
    HintBytes = "hint_bytes" => "hint_bytes",
    /// Entries (slot, node) in the hint-holder list. Each blocks tombstone GC in its slot.
    HintHoldersRegistered = "hint_holders_registered" => "hint_holders_registered",
    /// Slots yet to be scanned for hints after a start or a ring change. It stays above 0 while a replica of
    /// those slots is unreachable.
    HintSlotsToScan = "hint_slots_to_scan" => "hint_slots_to_scan",
    /// Hints held for other nodes.
    Hints = "hints" => "hints",
    /// Hints acknowledged by all replicas.
    HintsDelivered = "hints_delivered" => "hints_delivered_total",
    /// Hints rejected because the node had just started, or had reached hints.bytes_max. Anti-entropy repairs
    /// those writes.
    HintsRefused = "hints_refused" => "hints_refused_total",
    /// Records on this node, including tombstones and hints.
    Keys = "keys" => "keys",
    /// Size of the keys and records in the store. After a start, it climbs as the store is verified.
    LiveBytes = "live_bytes" => "live_bytes",
    /// Position of the last synced log entry.
    LogPosition = "log_position" => "log_position",
    /// Syncs of the log. An idle node makes one every five seconds.
    LogSyncs = "log_syncs" => "log_syncs_total",
    /// Memory used by records not yet flushed to the store. If it stays above disk.memtable_bytes, flushing
    /// cannot keep up.
    MemtableBytes = "memtable_bytes" => "memtable_bytes",
    /// Connections to other nodes; normally one per member.
    PeerLinks = "peer_links" => "peer_links",
    /// Replicas repaired after a read.
    ReadRepairs = "read_repairs" => "read_repairs_total",
    /// Read repairs left to anti-entropy because the repair budget was exhausted.
    ReadRepairsLeft = "read_repairs_left" => "read_repairs_left_total",
    /// Tombstone GC rounds led by this node.
    ReapRounds = "reap_rounds" => "reap_rounds_total",
    /// Tombstone GC rounds led by this node that all replicas agreed to.
    ReapRoundsAgreed = "reap_rounds_agreed" => "reap_rounds_agreed_total",
    /// Records whose contexts were shortened.
    RecordsCompacted = "records_compacted" => "records_compacted_total",
    /// Corrupt records dropped.
    RecordsDropped = "records_dropped" => "records_dropped_total",
    /// Records read for peers.
    RecordsFetchedForPeers = "records_fetched_for_peers" => "records_fetched_for_peers_total",
    /// Records fetched to rebuild slots.
    RecordsRefilled = "records_refilled" => "records_refilled_total",
    /// Records received from other coordinators.
    RecordsReplicatedFromPeers = "records_replicated_from_peers" => "records_replicated_from_peers_total",
    /// Bytes charged to the repair budget: records sent, and data read by the scrub.
    RepairBytesCharged = "repair_bytes_charged" => "repair_charged_bytes_total",
    /// Estimated bytes that hint delivery and the current anti-entropy session have yet to transfer.
    RepairDebtBytes = "repair_debt_bytes" => "repair_debt_bytes",
    /// Estimated records that hint delivery and the current anti-entropy session have yet to transfer.
    RepairDebtKeys = "repair_debt_keys" => "repair_debt_keys",
    /// Bytes received since the node began copying for the current ring change, including anti-entropy.
    RingBytesCopied = "ring_bytes_copied" => "ring_copied_bytes",
    /// 1 while the node is waiting to be admitted to the ring automatically.
    RingAwaitingAdmission = "ring_awaiting_admission" => "ring_awaiting_admission",
    /// 1 while a ring change is in progress.
    RingChanging = "ring_changing" => "ring_changing",
    /// 1 while a ring change waits for disk space on this node.
    RingCopyingPaused = "ring_copying_paused" => "ring_copying_paused",
    /// The free disk space that the node needs in order to join, if it has too little; otherwise 0.
    RingJoinNeedsBytes = "ring_join_needs_bytes" => "ring_join_needs_bytes",
    /// Slots copied so far in the current ring change.
    RingSlotsCopied = "ring_slots_copied" => "ring_slots_copied",
    /// Slots that the node gains in the current ring change.
    RingSlotsGained = "ring_slots_gained" => "ring_slots_gained",
    /// Version of the ring. It increases by three or four with each membership change.
    RingVersion = "ring_version" => "ring_version",
    /// 1 after a disk loss, until the node can vote on ring changes. It stays 1 while too few members reply.
    RingVoteLost = "ring_vote_lost" => "ring_vote_lost",
    /// Slots that needed a rebuild because the node had lost records.
    SlotsDoubted = "slots_doubted" => "slots_doubted_total",
    /// Slots rebuilt from other replicas.
    SlotsRefilled = "slots_refilled" => "slots_refilled_total",
    /// Slots being rebuilt, and excluded from read quorums. It stays above 0 while a replica that has the
    /// data is down.
    SlotsRefilling = "slots_refilling" => "slots_refilling",
    /// Slots to compare or copy for the ring change.
    SlotsSynchronising = "slots_synchronising" => "slots_synchronising",
    /// Slots waiting for a GC round, which removes tombstones, expired values and old pins.
    SlotsToReap = "slots_to_reap" => "slots_to_reap",
    /// Slots with no reachable majority of replicas.
    SlotsWithoutQuorum = "slots_without_quorum" => "slots_without_quorum",
    /// Sampled single-replica reads checked for staleness.
    StalenessReadsCompared = "staleness_reads_compared" => "staleness_reads_compared_total",
    /// Sampled reads that missed a write that had started before them. This is an upper bound, because the
    /// write may still have been in flight.
    StalenessReadsStale = "staleness_reads_stale" => "staleness_reads_stale_total",
    /// Sampled reads not checked because no majority replied. These are the most likely to be stale.
    StalenessReadsUnanswered = "staleness_reads_unanswered" => "staleness_reads_unanswered_total",
    /// Reachable members whose node time contradicts this node's. Their replies may not count for values with
    /// a TTL.
    TimeDisputes = "time_disputes" => "time_disputes",
    /// 1 until the node has heard a majority of clocks that agree. Meanwhile it refuses values with a TTL.
    TimeUnknown = "time_unknown" => "time_unknown",
    /// Estimated tombstones in slots where GC is blocked. One node counts each slot, so add up all nodes.
    TombstonesBlocked = "tombstones_blocked" => "tombstones_blocked",
    /// Tombstones removed by GC.
    TombstonesReaped = "tombstones_reaped" => "tombstones_reaped_total",
    /// Transactions that this node ended without a commit, because their client had died or was too slow.
    TransactionAborts = "transaction_aborts" => "transaction_aborts_total",
    /// Commits that this node coordinated. A batch of transactions counts once.
    TransactionCommits = "transaction_commits" => "transaction_commits_total",
    /// Locks that this node refused, because the key was locked or had changed. The client tries again.
    TransactionConflicts = "transaction_conflicts" => "transaction_conflicts_total",
    /// Slots that are unreadable or do not match the log's checksums, and are not served until their corrupt
    /// records are dropped.
    UntrustedSlots = "untrusted_slots" => "untrusted_slots",

    // These are exported in other units, or not at all.
    /// Days until the node's certificate or its CA expires.
    CertificateDaysLeft = "certificate_days_left",
    /// CPU time of the process.
    CpuMicros = "cpu_micros",
    /// Duration of the latest sync of the log.
    LogSyncLatestMicros = "log_sync_latest_micros",
    /// Time spent writing and syncing the log.
    LogSyncMicros = "log_sync_micros",
    /// Resident memory of the process.
    MemoryBytes = "memory_bytes",
    /// Reads that this node has coordinated.
    Reads = "reads",
    /// 1 if /ready returns 200.
    Ready = "ready",
    /// The current rate limit for repair, in bytes.
    RepairBytesPerSecond = "repair_bytes_per_second",
    /// The current rate limit for repair, in records.
    RepairKeysPerSecond = "repair_keys_per_second",
    /// Share of the configured repair rate currently allowed.
    RepairRatePerMille = "repair_rate_per_mille",
    /// Time since the node began copying for the current ring change.
    RingCopyingMs = "ring_copying_ms",
    /// The node's slots that stay closed after a start, until other replicas have confirmed that its data is current.
    SlotsUnconfirmed = "slots_unconfirmed",
    /// Writes that this node has coordinated.
    Writes = "writes",
}
