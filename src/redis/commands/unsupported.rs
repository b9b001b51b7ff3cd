//! Errors for commands that the gateway does not implement.

use super::arguments::keyword;
use crate::error::{Error, excerpt};

/// Features that are out of scope, and their commands.
const FEATURES: &[(&str, &str)] = &[
    ("blocking commands", "BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZMPOP BZPOPMAX BZPOPMIN"),
    (
        "streams",
        "XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE \
         XSETID XTRIM",
    ),
    (
        "pub/sub",
        "PSUBSCRIBE PUBLISH PUBSUB PUNSUBSCRIBE SPUBLISH SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE",
    ),
    (
        "atomic operations on several keys",
        "COPY LMOVE LMPOP MOVE RENAMENX RPOPLPUSH SDIFF SDIFFSTORE SINTER SINTERCARD SINTERSTORE SMOVE SORT \
         SORT_RO SUNION SUNIONSTORE SWAPDB ZDIFF ZDIFFSTORE ZINTER ZINTERCARD ZINTERSTORE ZMPOP ZRANGESTORE \
         ZUNION ZUNIONSTORE",
    ),
    ("Redis Cluster or Sentinel; connect as to a standalone server", "CLUSTER SENTINEL"),
];

/// The message starts as in Redis, because clients look for those words before they fall back to another
/// command.
pub(super) fn error(name: &[u8]) -> Error {
    let wanted = keyword(name);
    let reason = match FEATURES.iter().find(|(_, names)| names.split(' ').any(|name| name == wanted)) {
        Some((feature, _)) => format!("Starling does not support {feature}"),
        None => "COMMAND LIST shows the commands that Starling supports".to_owned(),
    };
    Error::generic(format!("unknown command '{}': {reason}", excerpt(name)))
}
