//! Logs warnings before and after the credentials of this process expire.

use std::sync::Once;

use starling_transport::validity::Lifetime;

/// Warns once a day when the certificate is due for renewal.
#[derive(Default)]
pub(crate) struct ExpiryWarnings {
    /// The days that were left at the last warning.
    warned_of: Option<i64>,
}

impl ExpiryWarnings {
    pub(crate) fn check(&mut self, lifetime: Lifetime, is_development: bool) {
        let days = lifetime.days_left();
        if lifetime.is_ending() && self.warned_of.replace(days) != Some(days) {
            tracing::warn!("{}", warning(&lifetime, days, is_development));
        }
    }
}

/// Warns the user of a command. Servers have a log, and use [`ExpiryWarnings`] instead.
pub(crate) fn warn_once(lifetime: Lifetime) {
    static WARNING: Once = Once::new();
    if lifetime.is_ending() && !tracing::dispatcher::has_been_set() {
        WARNING.call_once(|| eprintln!("warning: {}", warning(&lifetime, lifetime.days_left(), false)));
    }
}

/// The text of a warning: what expires, when, the consequence and the remedy.
fn warning(lifetime: &Lifetime, days: i64, is_development: bool) -> String {
    let what = match lifetime.ends_with_authority() {
        true => "the CA that issued the certificate",
        false => "the certificate",
    };
    let when = match days {
        ..0 => format!("has expired, at {}: new connections will fail", lifetime.end()),
        0 => format!("expires within a day, at {}", lifetime.end()),
        1 => format!("expires in 1 day, at {}", lifetime.end()),
        _ => format!("expires in {days} days, at {}", lifetime.end()),
    };
    let remedy = match (lifetime.ends_with_authority(), is_development) {
        (false, false) => {
            "run `starling init DIR --renew`, or replace the files with new ones from `starling cert`. Peers renew \
             their own after `starling access enable`"
        }
        (false, true) => "restart the node, which issues a new certificate",
        (true, false) => {
            "create a new CA with `starling cert authority`, make all nodes and clients trust both CAs (a \
             --ca file may contain several), then issue new certificates to them"
        }
        (true, true) => "delete the development CA's directory and restart all nodes, which creates a new CA",
    };
    format!("{what} {when}. To fix this, {remedy}")
}
