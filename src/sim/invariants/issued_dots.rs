//! Invariant 3, checked during the run: no dot is issued twice, and a dot has the same key and value in every
//! record.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Change, Dot, Record};
use starling_storage::op::DiskRequest;

/// All dots of a run: the host that issued each, and its key and value.
#[derive(Clone, Debug, Default)]
pub struct Dots {
    issued: BTreeMap<Dot, usize>,
    names: BTreeMap<Dot, (Bytes, Option<Bytes>)>,
}

impl Dots {
    /// Records that the node on `host` issued a dot.
    pub fn issued(&mut self, host: usize, dot: Dot) -> Option<Violation> {
        let before = self.issued.insert(dot, host)?;
        let evidence =
            format!("{dot} was issued by the node on host {} and again on host {}", before + 1, host + 1);
        Some(Violation::general(Invariant::OneDotOneValue, evidence))
    }

    /// Records the dots of a map that is loaded whole. All attempts of that write use the same ones.
    pub fn derived(&mut self, host: usize, request: &DiskRequest) {
        if let DiskRequest::Update { change: Change::Put(put), .. } = request {
            self.issued.extend(put.loaded_dots().map(|dot| (dot, host)));
        }
    }

    /// The key of a dot, if the dot has been seen in a record.
    #[must_use]
    pub fn key_of(&self, dot: Dot) -> Option<&Bytes> {
        self.names.get(&dot).map(|(key, _)| key)
    }

    /// Checks a record in a message or a disk reply.
    pub fn passed(&mut self, key: &Bytes, record: &Record) -> Option<Violation> {
        for sibling in record.siblings() {
            let evidence = match self.names.get(&sibling.dot) {
                Some((named, value)) if named == key && *value == sibling.value => continue,
                // A partial sum changes its value under the same dot; the `counters` checker covers those
                // values.
                Some((named, _)) if named == key && record.subtotal(sibling.dot).is_some() => continue,
                Some((named, value)) => {
                    format!(
                        "{} identifies both {value:?} of key {named:?} and {:?} of key {key:?}",
                        sibling.dot, sibling.value
                    )
                }
                // The dots of registers are ballots.
                None if !self.issued.contains_key(&sibling.dot) && !record.is_register() => {
                    format!("{} identifies {:?}, but no node issued it", sibling.dot, sibling.value)
                }
                None => {
                    self.names.insert(sibling.dot, (key.clone(), sibling.value.clone()));
                    continue;
                }
            };
            return Some(Violation {
                key: Some(key.clone()),
                ..Violation::general(Invariant::OneDotOneValue, evidence)
            });
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::{dot, record};

    use super::*;

    #[test]
    fn reports_dot_issued_twice() {
        let mut dots = Dots::default();
        assert_eq!(dots.issued(0, dot(1)), None);
        assert_eq!(dots.issued(1, dot(2)), None);
        assert!(dots.issued(1, dot(1)).is_some());
        assert!(dots.issued(1, dot(2)).is_some(), "reissued by the same node");
    }

    #[test]
    fn reports_dot_with_two_values_two_keys_or_no_issuer() {
        let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        let mut dots = Dots::default();
        assert!(dots.passed(&a, &record(&[(1, 1)])).is_some(), "the dot was never issued");
        assert_eq!(dots.issued(0, dot(1)), None);
        assert_eq!(dots.passed(&a, &record(&[(1, 1)])), None);
        assert_eq!(dots.passed(&a, &record(&[(1, 1)])), None);
        assert!(dots.passed(&a, &record(&[(1, 2)])).is_some());
        assert!(dots.passed(&b, &record(&[(1, 1)])).is_some());
    }
}
