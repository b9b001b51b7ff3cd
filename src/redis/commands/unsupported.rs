//! Commands that the gateway does not support. Some applications ignore the error and serve stale data, so each
//! refusal is also counted and logged.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use self::Unsupported::{
    Blocking, Cluster, FullFlush, NonAtomic, Other, PubSub, ScriptKeys, SeveralKeys, Streams,
};
use super::arguments::keyword;
use crate::error::{Error, excerpt};
use crate::{Allowed, metrics};

/// Each feature is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The feature that a refused command needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unsupported {
    Blocking,
    Streams,
    PubSub,
    /// A command that combines keys in a way that the gateway lacks, or that lists keys in a transaction.
    SeveralKeys,
    /// A script that lists keys.
    ScriptKeys,
    /// See [`Allowed`].
    NonAtomic,
    FullFlush,
    Cluster,
    Other,
}

/// Features with commands of their own: their descriptions, and those commands.
const FEATURES: &[(Unsupported, &str, &str)] = &[
    (Blocking, "blocking commands", "BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX BZPOPMIN"),
    (
        Streams,
        "streams",
        "XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE \
         XSETID XTRIM",
    ),
    (
        PubSub,
        "pub/sub",
        "PSUBSCRIBE PUBLISH PUBSUB PUNSUBSCRIBE SPUBLISH SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE",
    ),
    (
        SeveralKeys,
        "this way to combine keys",
        "LMPOP MOVE SINTERCARD SORT SORT_RO SWAPDB ZDIFF ZDIFFSTORE ZINTER ZINTERCARD ZINTERSTORE ZMPOP ZRANGESTORE \
         ZUNION ZUNIONSTORE",
    ),
    (Cluster, "Redis Cluster or Sentinel; connect as to a standalone server", "CLUSTER SENTINEL"),
];

impl Unsupported {
    pub(crate) const ALL: [Unsupported; 9] =
        [Blocking, Streams, PubSub, SeveralKeys, ScriptKeys, NonAtomic, FullFlush, Cluster, Other];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Blocking => "blocking",
            Streams => "streams",
            PubSub => "pubsub",
            SeveralKeys => "several_keys",
            ScriptKeys => "script_keys",
            NonAtomic => "non_atomic",
            FullFlush => "full_flush",
            Cluster => "cluster",
            Other => "other",
        }
    }

    /// The option that allows the refused commands.
    fn option(self) -> Option<&'static str> {
        match self {
            NonAtomic => Some(Allowed::NON_ATOMIC_FLAG),
            FullFlush => Some(Allowed::FULL_FLUSH_FLAG),
            _ => None,
        }
    }

    /// Counts and logs a refusal.
    pub(crate) fn report(self, command: &str) {
        static LOGGED_AT: Mutex<BTreeMap<Unsupported, Instant>> = Mutex::new(BTreeMap::new());
        metrics::count_unsupported(self);
        let mut logged_at = LOGGED_AT.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.get(&self).is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at.insert(self, Instant::now());
            // A word that does not look like a command may be a mistyped password.
            let is_name =
                command.len() <= 20 && command.chars().all(|c| c.is_ascii_alphabetic() || "._".contains(c));
            tracing::warn!(
                feature = self.label(),
                command = is_name.then(|| command.to_ascii_uppercase()),
                allow_with = self.option(),
                "refused an unsupported Redis command; check that the application does not depend on it"
            );
        }
    }
}

/// The message starts as in Redis, because clients look for those words before they fall back to another
/// command.
pub(super) fn refuse_command(name: &[u8]) -> Error {
    let wanted = keyword(name);
    let (feature, reason) =
        match FEATURES.iter().find(|(.., names)| names.split(' ').any(|name| name == wanted)) {
            Some((feature, description, _)) => (*feature, format!("Starling does not support {description}")),
            None => (Other, "COMMAND LIST shows the commands that Starling supports".to_owned()),
        };
    feature.report(&wanted);
    Error::generic(format!("unknown command '{}': {reason}", excerpt(name)))
}

pub(super) fn refuse_subcommand(command: &str, given: &[u8], supported: &str) -> Error {
    Other.report(command);
    Error::generic(format!(
        "unknown subcommand '{}' or wrong number of arguments. Starling supports {command} {supported}",
        excerpt(given)
    ))
}
