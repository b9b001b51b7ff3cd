//! Workloads and settings that each stress a different part of the storage engine.

/// A workload, and the settings of its node.
pub(super) struct Profile {
    pub(super) name: &'static str,
    pub(super) keys: usize,
    pub(super) writes: usize,
    /// The distribution of value sizes: weight, minimum bytes and maximum bytes.
    pub(super) sizes: &'static [(u64, u64, u64)],
    /// The `[disk]` table of the configuration.
    pub(super) settings: &'static str,
    /// Kinds of call that get extra power cuts.
    pub(super) focus: &'static [&'static str],
}

/// Passes through on-disk formats 1, 6 and 8, with many checkpoints, reused blocks and compactions.
pub(super) const MIXED: Profile = Profile {
    name: "mixed",
    keys: 1_500,
    writes: 3_600,
    sizes: &[(88, 40, 600), (9, 1_000, 5_000), (3, 9_000, 20_000)],
    settings: "segment_bytes = 262144\ncheckpoint_bytes = 524288\nmemtable_bytes = 200000\ncache_bytes = 8388608\n\
               large_record_bytes = 8192\nblocks_from_records = 600\ncompact_percent = 200\ncompact_floor_bytes = 2097152\n\
               compact_bytes_per_second = 67108864\nhistory_bytes = 65536",
    focus: &["sync /store/db", "sync /store/blocks", "sync /log/*.seg"],
};

/// Default settings. The flush after each restart is so large that sled reuses segments.
const SLED: Profile = Profile {
    name: "sled",
    keys: 16_000,
    writes: 4_500,
    sizes: &[(1, 16_000, 24_000)],
    settings: "",
    focus: &["sync /store/db"],
};

/// Like `SLED`, with the block file.
const BLOCKS: Profile = Profile {
    name: "blocks",
    settings: "blocks_from_records = 1",
    focus: &["sync /store/db", "sync /store/blocks"],
    ..SLED
};

/// Many flushes between checkpoints, replacing so many blocks that their space is reused before the next one.
const REUSE: Profile = Profile {
    name: "reuse",
    keys: 6_000,
    writes: 24_000,
    sizes: &[(1, 200, 900)],
    settings: "segment_bytes = 1048576\ncheckpoint_bytes = 6291456\nmemtable_bytes = 300000\ncache_bytes = 2097152\n\
               blocks_from_records = 1\ncompact_percent = 0",
    focus: &["sync /store/db", "sync /store/blocks"],
};

/// Large values inside sled, as in 0.1.0. sled moves their pages to blob files.
const BLOBS: Profile = Profile {
    name: "blobs",
    keys: 360,
    writes: 360,
    sizes: &[(1, 150_000, 350_000)],
    settings: "segment_bytes = 8388608\ncheckpoint_bytes = 12582912\nmemtable_bytes = 4194304\nlarge_record_bytes = 0\n\
               blocks_from_records = 0",
    focus: &["sync /store/db", "sync /store/blobs/*"],
};

pub(super) const ALL: [Profile; 5] = [MIXED, SLED, BLOCKS, REUSE, BLOBS];
