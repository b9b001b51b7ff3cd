//! Invariant 33: a lease has one holder at a time, its fencing tokens increase, and a free lease can be
//! acquired.
//!
//! Two terms may overlap only if most clocks jumped during the first. Tokens must increase even then.

use super::super::history::{History, LeaseTerm};
use super::{Invariant, Violation, seconds};

/// Compares each term with all earlier terms of its lease.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let pairs = history.leases.iter().enumerate().flat_map(|(index, later)| {
        let earlier = history.leases[..index].iter().filter(|earlier| earlier.name == later.name);
        earlier.map(move |earlier| (earlier, later))
    });
    let violation = |(earlier, later): (&LeaseTerm, &LeaseTerm)| {
        let span = (earlier.asked, later.granted);
        Some(Violation::of_key(Invariant::Leases, &later.name, span, problem(history, earlier, later)?))
    };
    let blocked =
        || Violation::general(Invariant::Leases, "a free lease could not be acquired after healing");
    pairs.filter_map(violation).take(1).chain((history.leases_owed > 0).then(blocked)).collect()
}

fn problem(history: &History, earlier: &LeaseTerm, later: &LeaseTerm) -> Option<String> {
    if earlier.granted < later.asked && later.token <= earlier.token {
        return Some(format!(
            "c{} got the token {} after c{} had {}",
            later.client, later.token, earlier.client, earlier.token
        ));
    }
    let is_promised = !history.clocks_are_skewed
        && history.is_time_steady(&later.name, earlier.asked.min(later.asked), later.granted);
    (is_promised && later.granted < earlier.until.min(later.until)).then(|| {
        let (granted, until) = (seconds(later.granted), seconds(earlier.until));
        format!("c{} got the lease at {granted}, but c{} held it until {until}", later.client, earlier.client)
    })
}

#[cfg(test)]
mod tests {
    use starling_core::time::Moment;

    use super::*;

    /// The violations if a term with token 5 lasts from 10 to 20, and another is granted at `granted`.
    fn violations(granted: u64, token: u64, time_steps: &[(u64, u64)]) -> usize {
        let term = |token, at: u64| {
            let [asked, granted, until] = [at - 1, at, at + 10].map(Moment);
            LeaseTerm { client: 1, name: "job".into(), token, asked, granted, until }
        };
        let time_steps = time_steps.iter().map(|(from, to)| (Moment(*from), Moment(*to))).collect();
        check(&History { leases: vec![term(5, 10), term(token, granted)], time_steps, ..History::default() })
            .len()
    }

    #[test]
    fn reports_two_holders_unless_the_clocks_jumped_during_the_term() {
        assert_eq!([violations(20, 6, &[]), violations(19, 6, &[])], [0, 1]);
        assert_eq!([violations(19, 6, &[(12, 13)]), violations(19, 6, &[(1, 8)])], [0, 1]);
    }

    #[test]
    fn reports_token_that_does_not_increase_whatever_the_clocks_do() {
        assert_eq!([violations(30, 5, &[]), violations(30, 4, &[(22, 23)])], [1, 1]);
    }

    #[test]
    fn reports_lease_that_stays_blocked() {
        assert_eq!(check(&History { leases_owed: 1, ..History::default() }).len(), 1);
    }
}
