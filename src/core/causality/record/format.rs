//! Record formats, and the downgrade that keeps records readable for older nodes during a rolling upgrade.

use std::sync::Arc;

use super::{Applied, Change, Compact, Put, Record};

/// The parts that a record may have. Each format includes the earlier ones, and has the number of the data directory format
/// that introduced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordFormat {
    /// Values and deletions.
    V1,
    /// Expiry times.
    V3,
    /// Counters.
    V4,
    /// Registers.
    V5,
    /// Maps. Requires release 0.4.0.
    V11,
    /// Retained marks and late increments. Requires release 0.5.0.
    V12,
}

impl RecordFormat {
    /// The oldest format that can store `record`.
    #[must_use]
    pub fn of(record: &Record) -> RecordFormat {
        match () {
            () if record.parts.late.is_some() || !record.parts.retained.is_empty() => RecordFormat::V12,
            () if record.is_map() => RecordFormat::V11,
            () if record.has_ballots() => RecordFormat::V5,
            () if record.is_counter() => RecordFormat::V4,
            () if record.has_expiry() => RecordFormat::V3,
            () => RecordFormat::V1,
        }
    }

    /// Removes the parts that need format 12, if this format is older. Any change can produce those parts, even a merge
    /// of records that had none. The other formats need no downgrade, because only a client's request introduces them.
    #[must_use]
    pub fn downgrade(self, mut record: Record) -> Record {
        if self.must_downgrade(&record) {
            let parts = Arc::make_mut(&mut record.parts);
            (parts.late, parts.retained) = Default::default();
        }
        record
    }

    fn must_downgrade(self, record: &Record) -> bool {
        self < RecordFormat::V12 && RecordFormat::of(record) == RecordFormat::V12
    }
}

impl Record {
    /// Applies a change to the stored record, and downgrades the result to the format that the change allows. `None`
    /// means that the key is absent, which is treated as an empty record.
    ///
    /// Every change to a stored record goes through this function, on both the real and the simulated disk.
    #[must_use]
    pub fn apply(change: &Change, stored: Option<&Record>) -> Applied {
        let (Change::Put(Put { format, .. })
        | Change::Merge { format, .. }
        | Change::Compact(Compact { format, .. })) = *change;
        match Record::apply_change(change, stored) {
            Applied::Changed { record, amnesia } if format.must_downgrade(&record) => {
                match format.downgrade(record) {
                    record if Some(&record) == stored => Applied::Unchanged { record },
                    record => Applied::Changed { record, amnesia },
                }
            }
            Applied::Adopted { record, dot, amnesia, changed: true } if format < RecordFormat::V12 => {
                let record = format.downgrade(record);
                Applied::Adopted { changed: Some(&record) != stored, record, dot, amnesia }
            }
            applied => applied,
        }
    }
}
