//! The quorum flags of `starling put`, `delete` and `increment`.

use super::{Options, parse_level};
use crate::protocol::wire::client::Level;

/// Which nodes must acknowledge a write.
#[derive(Debug, clap::Args)]
pub(crate) struct QuorumArgs {
    /// How many replicas must have the write on disk: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = parse_level)]
    w: Level,
    /// Count hints on other nodes in place of unreachable replicas; the default only for increments below --w all
    #[arg(long)]
    sloppy: bool,
    /// Count only replicas of the key; the default for puts and deletes, and with --w all
    #[arg(long, conflicts_with = "sloppy")]
    strict: bool,
}

impl QuorumArgs {
    /// The options of a write with this quorum.
    pub(crate) fn options(&self) -> Options {
        let sloppy = (self.sloppy || self.strict).then_some(self.sloppy);
        Options { w: self.w, sloppy, ..Options::default() }
    }
}
