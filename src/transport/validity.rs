//! Certificate validity periods, and the error messages for certificates that have expired or are not valid
//! yet.
//!
//! An operator who reads "expired" will issue a new certificate, which helps only if the clocks are right.
//! Every message therefore states the times that were compared.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;

use super::certificate::FileRole;

const DAY: i64 = 86_400;

/// A certificate's validity period, in Unix seconds. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) begin: i64,
    pub(super) end: i64,
}

impl Validity {
    /// Reads the validity period from a certificate.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Result<Validity, String> {
        let (_, parsed) =
            x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
        let validity = parsed.validity();
        Ok(Validity { begin: validity.not_before.timestamp(), end: validity.not_after.timestamp() })
    }

    /// Checks that the certificate is valid at `time`, returning the same errors as rustls.
    pub(super) fn check(self, time: UnixTime) -> Result<(), CertificateError> {
        let now = seconds(time);
        if now < self.begin {
            return Err(CertificateError::NotValidYetContext { time, not_before: unix_time(self.begin) });
        }
        if now > self.end {
            return Err(CertificateError::ExpiredContext { time, not_after: unix_time(self.end) });
        }
        Ok(())
    }
}

/// The effective validity period of a set of credentials. It ends when the certificate, an intermediate
/// certificate or the CA expires, whichever comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    pub(super) validity: Validity,
    /// The part that expires first.
    pub(super) ends_with: FileRole,
}

impl Lifetime {
    /// Of a listed key, which is valid until it is revoked. It ends in the year 4096, like a cluster's CA.
    pub(super) const LISTED: Lifetime =
        Lifetime { validity: Validity { begin: 0, end: 67_090_118_400 }, ends_with: FileRole::Authority };

    /// Returns the whole days until expiry, rounded down: 0 on the last day, and negative once expired.
    #[must_use]
    pub fn days_left(&self) -> i64 {
        (self.validity.end - now()).div_euclid(DAY)
    }

    /// Returns the time until expiry, or zero once expired.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        Duration::from_secs(u64::try_from(self.validity.end - now()).unwrap_or(0))
    }

    /// Returns whether the credentials are due for renewal: in their last 30 days, or in the last third of
    /// the validity period if that is shorter.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        let Validity { begin, end } = self.validity;
        end - now() < (30 * DAY).min((end - begin) / 3)
    }

    /// Returns the expiry time, formatted in UTC.
    #[must_use]
    pub fn end(&self) -> String {
        format_utc(self.validity.end)
    }

    /// Returns whether the CA is the first to expire.
    #[must_use]
    pub fn ends_with_authority(&self) -> bool {
        self.ends_with == FileRole::Authority
    }

    /// The error message if these credentials have expired by the local clock.
    fn problem(&self) -> Option<String> {
        let (what, remedy) = name_and_remedy(self.ends_with);
        (now() > self.validity.end).then(|| expired_message(what, now(), self.validity.end, remedy))
    }

    /// Explains why this side rejected the other side's certificate because of its dates, or returns `None`
    /// if that was not the reason. quinn passes on only the error text, which contains two timestamps: the
    /// time of the check and the bound that was violated.
    pub(super) fn explain_refused_here(&self, reason: &str) -> Option<String> {
        if self.ends_with_authority()
            && let Some(problem) = self.problem()
        {
            return Some(problem);
        }
        let mut times = reason.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
        let (checked, bound): (i64, i64) = (times.next()?, times.next()?);
        let what = "its certificate or its CA";
        Some(match checked < bound {
            true => not_valid_yet_message(what, checked, bound),
            false => expired_message(what, checked, bound, NEW_CERTIFICATE),
        })
    }

    /// Explains why the other side rejected this side's certificate because of its dates.
    pub(super) fn explain_refused_there(&self) -> String {
        self.problem().unwrap_or_else(|| {
            format!(
                "according to the peer's clock, the certificate has expired or is not valid yet. It is \
                 valid from {} until {}, and this machine's clock says {}: compare the clocks of both \
                 machines",
                format_utc(self.validity.begin),
                self.end(),
                format_utc(now())
            )
        })
    }
}

const NEW_CERTIFICATE: &str = "issue a new one with `starling cert`";
const NEW_AUTHORITY: &str = "create a new CA, and issue new certificates for all nodes and clients";

/// Returns the name that error messages use for the file ("the CA" or "the certificate"), and the fix to
/// suggest when it has expired.
fn name_and_remedy(role: FileRole) -> (&'static str, &'static str) {
    match role {
        FileRole::Authority => ("the CA", NEW_AUTHORITY),
        _ => ("the certificate", NEW_CERTIFICATE),
    }
}

/// Explains an error about the dates of a certificate; `None` for any other error.
pub(super) fn explain(role: FileRole, error: &CertificateError) -> Option<String> {
    let (what, remedy) = name_and_remedy(role);
    match error {
        CertificateError::ExpiredContext { time, not_after } => {
            Some(expired_message(what, seconds(*time), seconds(*not_after), remedy))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            Some(not_valid_yet_message(what, seconds(*time), seconds(*not_before)))
        }
        _ => None,
    }
}

fn expired_message(what: &str, now: i64, end: i64, remedy: &str) -> String {
    format!(
        "{what} has expired: it was valid until {}, and this machine's clock says {}. If the clock is \
         correct, {remedy}",
        format_utc(end),
        format_utc(now)
    )
}

fn not_valid_yet_message(what: &str, now: i64, begin: i64) -> String {
    format!(
        "{what} is not valid yet: it is valid from {}, and this machine's clock says {}. Check the clocks \
         of this machine and of the one that issued it",
        format_utc(begin),
        format_utc(now)
    )
}

/// Formats a Unix timestamp in UTC.
pub fn format_utc(seconds: i64) -> String {
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(at) => format!(
            "{}-{:02}-{:02} {:02}:{:02}:{:02} UTC",
            at.year(),
            u8::from(at.month()),
            at.day(),
            at.hour(),
            at.minute(),
            at.second()
        ),
        Err(_) => format!("{seconds} s after 1970"),
    }
}

/// The current Unix time, from the clock that certificates are checked against.
pub(super) fn now() -> i64 {
    seconds(UnixTime::now())
}

pub(super) fn seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Converts Unix seconds. Times before 1970, which no clock reports, become zero.
pub(super) fn unix_time(seconds: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-18 00:00:00 UTC.
    const MIDNIGHT: i64 = 1_797_552_000;

    fn lifetime(begin: i64, end: i64) -> Lifetime {
        Lifetime { validity: Validity { begin, end }, ends_with: FileRole::Certificate }
    }

    #[test]
    fn refusal_times_are_parsed_from_the_error_text_of_quinn() {
        let own = lifetime(0, i64::MAX);
        let validity = Validity { begin: MIDNIGHT, end: MIDNIGHT + DAY };
        for (now, expected) in [
            (
                MIDNIGHT - 60,
                "is not valid yet: it is valid from 2026-12-18 00:00:00 UTC, and this machine's clock says \
                 2026-12-17 23:59:00 UTC",
            ),
            (
                MIDNIGHT + DAY + 60,
                "has expired: it was valid until 2026-12-19 00:00:00 UTC, and this machine's clock says \
                 2026-12-19 00:01:00 UTC",
            ),
        ] {
            let error = rustls::Error::InvalidCertificate(validity.check(unix_time(now)).unwrap_err());
            let explained = own.explain_refused_here(&error.to_string()).unwrap();
            assert!(explained.contains(expected), "{explained}");
        }
        assert_eq!(own.explain_refused_here("certificate expired"), None);
    }

    #[test]
    fn certificate_expired_only_for_the_other_side_points_to_the_clocks() {
        let explained = lifetime(MIDNIGHT, i64::MAX).explain_refused_there();
        assert!(
            explained.contains("from 2026-12-18 00:00:00 UTC until")
                && explained.contains("compare the clocks")
        );
        let explained = lifetime(0, MIDNIGHT - 900 * DAY).explain_refused_there();
        assert!(explained.contains("expired") && explained.contains("`starling cert`"), "{explained}");
    }

    #[test]
    fn days_left_count_down_and_imminent_expiry_is_flagged() {
        let in_days = |whole: i64, left: i64| lifetime(now() + (left - whole) * DAY, now() + left * DAY + 60);
        assert_eq!([1, 0, -1].map(|left| in_days(100, left).days_left()), [1, 0, -1]);
        assert!(in_days(730, 29).is_ending() && !in_days(730, 31).is_ending());
        assert!(in_days(9, 2).is_ending() && !in_days(9, 4).is_ending());
    }
}
