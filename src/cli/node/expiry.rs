//! Logs warnings before and after a node's credentials expire.

use crate::transport::validity::Lifetime;

/// Warns once a day when the certificate is due for renewal.
#[derive(Default)]
pub(super) struct ExpiryWarnings {
    /// The days that were left at the last warning.
    warned_of: Option<i64>,
}

impl ExpiryWarnings {
    pub(super) fn check(&mut self, lifetime: Lifetime, is_development: bool) {
        let days = lifetime.days_left();
        if lifetime.is_ending() && self.warned_of.replace(days) != Some(days) {
            tracing::warn!("{}", warning(&lifetime, days, is_development));
        }
    }
}

/// The text of a warning: what expires, when, the consequence and the remedy.
fn warning(lifetime: &Lifetime, days: i64, is_development: bool) -> String {
    let what = match lifetime.ends_with_authority() {
        true => "the authority that issued this node's certificate",
        false => "this node's certificate",
    };
    let when = match days {
        ..0 => format!(
            "has expired, at {}: connections that are open stay, and no new ones come about",
            lifetime.end()
        ),
        0 => format!("expires within a day, at {}", lifetime.end()),
        1 => format!("expires in 1 day, at {}", lifetime.end()),
        _ => format!("expires in {days} days, at {}", lifetime.end()),
    };
    let remedy = match (lifetime.ends_with_authority(), is_development) {
        (false, false) => {
            "issue a new one with `starling cert node` and put its files in the place of the old ones"
        }
        (false, true) => "restart the node, which gets a new one then",
        (true, false) => {
            "make a new one with `starling cert authority`, let all nodes and clients trust both (one --ca file may hold \
             several), and then give them new certificates"
        }
        (true, true) => {
            "remove the directory of the development authority and restart all nodes, which make a new one then"
        }
    };
    format!("{what} {when}. What to do: {remedy}")
}
