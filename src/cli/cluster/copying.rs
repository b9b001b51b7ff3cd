//! The progress of the data transfer during a ring change.

use starling_core::wire::count::Count;

use super::status::Answers;
use crate::output::{self, duration_text};

/// How much all nodes together have copied for the current ring change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyProgress {
    /// The number of slots to copy. A slot counts once for each node that gains it.
    slots: u64,
    slots_copied: u64,
    pub(crate) bytes_copied: u64,
    /// The time since the first node started copying.
    millis: u64,
    /// Whether a node has paused for lack of disk space.
    pub(crate) is_paused: bool,
}

impl CopyProgress {
    /// Sums the progress that the nodes report.
    pub(crate) fn of(answers: &Answers) -> CopyProgress {
        let mut all = CopyProgress::default();
        for status in answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()) {
            let count = |count| status.count(count).unwrap_or(0);
            all.slots += count(Count::RingSlotsGained);
            all.slots_copied += count(Count::RingSlotsCopied);
            all.bytes_copied += count(Count::RingBytesCopied);
            all.is_paused |= count(Count::RingCopyingPaused) > 0;
            all.millis = all.millis.max(count(Count::RingCopyingMs));
        }
        all
    }

    /// Whether every node has copied all the slots that it gains.
    pub(super) fn is_complete(&self) -> bool {
        self.slots_copied >= self.slots
    }

    /// Estimates the remaining bytes and milliseconds by extrapolating from the slots copied so far. Returns
    /// `None` until the first slot is done, and during a pause.
    pub(crate) fn left(&self) -> Option<(u64, u64)> {
        let left = self.slots - self.slots_copied.min(self.slots);
        let at_this_rate = |amount: u64| amount.saturating_mul(left).checked_div(self.slots_copied);
        at_this_rate(self.bytes_copied).zip(at_this_rate(self.millis)).filter(|_| !self.is_paused)
    }

    /// A progress bar with bytes, rate and time left, or `None` if there is nothing to copy.
    pub(crate) fn text(&self) -> Option<String> {
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let percent = (100 * self.slots_copied).checked_div(self.slots)?;
        let bar = output::gauge(self.slots_copied, self.slots);
        let copied = mebibytes(self.bytes_copied);
        let Some((bytes, millis)) = self.left().filter(|_| self.millis > 0) else {
            return Some(format!("{bar} {percent} % copied, {copied:.1} MiB"));
        };
        Some(format!(
            "{bar} {percent} % copied, {copied:.1} of about {:.1} MiB at {:.1} MiB/s, {} left",
            copied + mebibytes(bytes),
            copied * 1_000.0 / self.millis as f64,
            duration_text(millis),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_bytes_and_time_are_extrapolated_from_progress() {
        let begun =
            CopyProgress { slots: 400, slots_copied: 0, bytes_copied: 0, millis: 200, is_paused: false };
        assert_eq!(begun.text().unwrap(), "[....................] 0 % copied, 0.0 MiB");
        let half = CopyProgress { slots_copied: 100, bytes_copied: 3 << 20, millis: 2_000, ..begun };
        assert_eq!(half.left(), Some((9 << 20, 6_000)));
        assert_eq!(
            half.text().unwrap(),
            "[#####...............] 25 % copied, 3.0 of about 12.0 MiB at 1.5 MiB/s, 6.0s left"
        );
        assert_eq!(
            CopyProgress { is_paused: true, ..half }.text().unwrap(),
            "[#####...............] 25 % copied, 3.0 MiB"
        );
        assert!(!half.is_complete() && CopyProgress { slots_copied: 400, ..half }.is_complete());
        assert_eq!(CopyProgress::default().text(), None);
    }
}
