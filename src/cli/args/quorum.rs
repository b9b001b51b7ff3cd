//! The quorum flags of `starling set`, `put`, `delete` and `increment`.

use starling_core::wire::client::Level;
use starling_text::parse_level;
use starling_text::request::Options;

/// Which nodes must acknowledge a write.
#[derive(Debug, clap::Args)]
pub(crate) struct QuorumArgs {
    /// How many replicas must have the write on disk: one, majority, all or a number. A number above
    /// the number of replicas is refused
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = parse_level)]
    w: Level,
    /// Use a sloppy quorum, in which a hint stored on another node counts in place of an unreachable replica
    #[arg(long)]
    sloppy: bool,
    /// Use a strict quorum, in which only replicas of the key count. This is the default
    #[arg(long, conflicts_with = "sloppy")]
    strict: bool,
}

impl QuorumArgs {
    /// Write options for this quorum.
    pub(crate) fn options(&self) -> Options {
        let sloppy = (self.sloppy || self.strict).then_some(self.sloppy);
        Options { w: self.w, sloppy, ..Options::default() }
    }
}
