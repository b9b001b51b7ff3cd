//! Parses the faults that only the simulator can inject.

use starling_core::units::{Kind, size};

use super::super::script::{DiskState, SimFault};
use super::{Parsed, Word, Words, span};

pub(super) const VERBS: [&str; 4] = ["disk", "rot", "lose", "echo"];

/// Parses the rest of a step whose verb is in `VERBS`.
pub(super) fn sim_fault(verb: &Word, words: &mut Words, names: &[String]) -> Parsed<SimFault> {
    match verb.text.as_str() {
        "disk" => {
            let nodes = words.node_list(names)?.0;
            let word = words.word("slow, lagging, hung, size, healthy or corrupt")?.lowercase();
            let state = match word.text.as_str() {
                "slow" => DiskState::Slow,
                "lagging" => DiskState::Lagging,
                "hung" => DiskState::Hung,
                "size" => {
                    let word = words.quantity(Kind::Size, "a size such as 100KiB")?;
                    DiskState::Size(size(&word.text).map_err(|message| words.error(word.column, &message))?)
                }
                "healthy" | "well" => DiskState::Well,
                "corrupt" | "damaged" => DiskState::Corrupt,
                _ => {
                    return Err(words.wrong(
                        &word,
                        "is not a disk state: use slow, lagging, hung, size, healthy or corrupt",
                    ));
                }
            };
            Ok(SimFault::Disk(nodes, state))
        }
        "rot" => Ok(SimFault::Rot(words.node_list(names)?.0, words.word("a key")?.text)),
        "lose" => Ok(SimFault::Lose(words.node_list(names)?.0, words.word("a key")?.text)),
        _ => {
            let word = words.quantity(Kind::Span, "a delay such as 90s")?;
            let after = span(&word.text).map_err(|message| words.error(word.column, &message))?;
            let from = words.node_list(names)?.0;
            words.literal(">")?;
            let to = words.node_list(names)?.0;
            Ok(SimFault::Echo(after, from, to))
        }
    }
}
