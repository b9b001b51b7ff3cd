//! The version that this process reports to users and to other nodes.
//!
//! The binary passes in its commit at run time. If this crate embedded it, every commit would rebuild all the
//! crates that depend on it.

use std::sync::OnceLock;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

static WITH_COMMIT: OnceLock<String> = OnceLock::new();

/// Adds the commit that the binary was built from to [`program_version`]. Only the first call has an effect.
pub fn set_commit(commit: &str) {
    WITH_COMMIT.get_or_init(|| format!("{RELEASE} ({commit})"));
}

/// The release, followed by the commit if it is known: `1.2.3 (0123abcdef)`.
#[must_use]
pub fn program_version() -> &'static str {
    WITH_COMMIT.get().map_or(RELEASE, String::as_str)
}
