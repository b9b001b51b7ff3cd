//! Workloads and settings that each stress a different part of the storage engine.

/// A workload, and the settings of its node.
pub(super) struct Profile {
    pub(super) name: &'static str,
    pub(super) keys: usize,
    pub(super) key_bytes: usize,
    pub(super) writes: usize,
    /// The distribution of value sizes: weight, minimum bytes and maximum bytes.
    pub(super) sizes: &'static [(u64, u64, u64)],
    /// The `[disk]` table of the configuration.
    pub(super) settings: &'static str,
    /// Kinds of call that get extra power cuts.
    pub(super) focus: &'static [&'static str],
    /// The [data directory of an earlier release](super::old_directory) that the node starts on, if any.
    pub(super) migrates: Option<&'static str>,
}

/// Values of many sizes, with many checkpoints and compactions.
pub(super) const MIXED: Profile = Profile {
    name: "mixed",
    keys: 1_500,
    key_bytes: 6,
    writes: 3_600,
    sizes: &[(88, 40, 600), (9, 1_000, 5_000), (3, 9_000, 20_000)],
    settings: "segment_bytes = 262144\ncheckpoint_bytes = 524288\nmemtable_bytes = 200000\ncache_bytes = 8388608\n\
               compact_percent = 120\ncompact_floor_bytes = 0\n\
               compact_bytes_per_second = 67108864\nhistory_bytes = 65536",
    focus: &[
        "sync /store/db",
        "sync /store/values/*",
        "unlink /store/values/*",
        "sync /log/*.seg",
        "sync /store-index",
    ],
    migrates: None,
};

/// A migration, and a few writes after it.
pub(super) const MIGRATION: Profile = Profile {
    name: "migration",
    keys: 300,
    writes: 180,
    settings: "segment_bytes = 262144",
    focus: &["sync /store/db", "sync /store/values/*", "rename /current.new"],
    migrates: Some(super::old_directory::FORMAT_8),
    ..MIXED
};

/// A migration that keeps the value log.
pub(super) const LINKING_MIGRATION: Profile = Profile {
    name: "linking-migration",
    focus: &["sync /store/db", "link /store/values/*", "rename /current.new", "sync /store-index/tables/*"],
    migrates: Some(super::old_directory::FORMAT_11),
    ..MIGRATION
};

/// So few keys that sled's file keeps outgrowing them, and is compacted.
pub(super) const SHRINK: Profile = Profile {
    name: "shrink",
    keys: 240,
    writes: 1_800,
    sizes: &[(1, 40, 600)],
    settings: "segment_bytes = 262144\ncheckpoint_bytes = 32768\ncompact_floor_bytes = 0",
    focus: &["link /store/values/*", "rename /current.new", "sync /", "unlink /store/db"],
    ..MIXED
};

/// Default settings, with a large flush after each restart.
const DEFAULT: Profile = Profile {
    name: "default",
    keys: 16_000,
    key_bytes: 6,
    writes: 4_500,
    sizes: &[(99, 16_000, 24_000), (1, 150_000, 350_000)],
    settings: "",
    focus: &["sync /store/db", "sync /store/values/*"],
    migrates: None,
};

/// Many flushes between checkpoints, replacing so many headers that sled reuses its segments.
const REUSE: Profile = Profile {
    name: "reuse",
    keys: 6_000,
    writes: 48_000,
    sizes: &[(1, 40, 200)],
    settings: "segment_bytes = 1048576\ncheckpoint_bytes = 6291456\nmemtable_bytes = 100000\ncache_bytes = 2097152",
    ..DEFAULT
};

/// Keys so long that their blocks are not compressed, and sled keeps its pages in separate blob files.
const BLOBS: Profile = Profile {
    name: "blobs",
    keys: 300,
    key_bytes: 65_536,
    writes: 540,
    sizes: &[(1, 40, 200)],
    settings: "segment_bytes = 1048576\ncheckpoint_bytes = 4194304\nmemtable_bytes = 1000000",
    focus: &["sync /store/db", "sync /store/blobs/*"],
    migrates: None,
};

pub(super) const ALL: [Profile; 7] = [MIXED, MIGRATION, LINKING_MIGRATION, SHRINK, DEFAULT, REUSE, BLOBS];
