//! The former names of built-in scenarios, which still work on the command line and in links to the web page.

/// Each former name, with the current one.
pub const RENAMED: [(&str, &str); 7] = [
    ("attempt_after_the_reap", "attempt_after_gc"),
    ("damaged_log", "corrupt_log"),
    ("exchange", "anti_entropy"),
    ("hint_of_a_new_owner", "hint_of_a_new_replica"),
    ("owner_away_for_long", "replica_away_for_long"),
    ("owner_misses_two_changes", "replica_misses_two_changes"),
    ("owner_sleeps_through_changes", "replica_sleeps_through_changes"),
];
