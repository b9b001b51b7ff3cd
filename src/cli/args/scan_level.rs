//! The consistency level of `starling backup` and `export`, and the report of what it has left out.

use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::wire::client::Level;
use starling_text::parse_level;

use crate::failure::{CommandResult, Failure};

#[derive(Debug, clap::Args)]
pub(crate) struct ScanLevelArgs {
    /// How many replicas of each key to read: one or majority. With one, a cluster that has lost its quorums can save
    /// what is left, which may be stale or incomplete
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = parse)]
    r: Level,
}

impl ScanLevelArgs {
    pub(crate) fn is_one(&self) -> bool {
        self.r != Level::Majority
    }
}

fn parse(text: &str) -> Result<Level, String> {
    let level = parse_level(text)
        .ok()
        .filter(|level| matches!(level, Level::One | Level::Count(1) | Level::Majority));
    level.ok_or_else(|| "expected one or majority".to_owned())
}

/// Fails, and names the slots, if a backup or export that has been written could not read some.
pub(crate) fn check_complete(what: &str, unread: &SlotSet) -> CommandResult {
    if unread.is_empty() {
        return Ok(());
    }
    let text = |(first, last): (Slot, Slot)| match (first.get(), last.get()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    };
    eprintln!("unread slots: {}", Vec::from_iter(unread.ranges().into_iter().map(text)).join(","));
    Err(Failure::Failed(format!(
        "the {what} was written, but is incomplete: keys may be missing from {} of {} slots, whose replicas could not be \
         read. `starling ring KEY` shows a key's slot",
        unread.len(),
        Slot::all().len()
    )))
}
