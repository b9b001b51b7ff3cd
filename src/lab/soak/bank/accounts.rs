//! The bank's keys and their total.

use starling_client::Reading;

pub(super) const PREFIX: &str = "bank/";

const ACCOUNTS: u64 = 40;

/// The opening balance of each account.
pub(super) const BALANCE: u64 = 100;

pub(super) fn names() -> Vec<String> {
    (0..ACCOUNTS).map(|number| format!("{PREFIX}{number}")).collect()
}

pub(super) fn parse(value: &[u8]) -> Result<u64, String> {
    let text = String::from_utf8_lossy(value);
    text.parse().map_err(|_| format!("the balance {text:?}"))
}

/// Checks the readings of all accounts that exist. The error says what they have instead of the right total.
pub(super) fn check_total(readings: &[Reading]) -> Result<(), String> {
    let balances = readings.iter().flat_map(Reading::values).map(|value| parse(value));
    match balances.sum::<Result<u64, _>>()? {
        total if total == ACCOUNTS * BALANCE => Ok(()),
        total => Err(format!("a total of {total} instead of {}", ACCOUNTS * BALANCE)),
    }
}
