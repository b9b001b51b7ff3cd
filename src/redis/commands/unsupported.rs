//! Errors for commands that the gateway does not implement.

use super::arguments::keyword;
use crate::error::{Error, excerpt};

/// Features that are out of scope, and their commands.
const FEATURES: &[(&str, &str)] = &[
    (
        "lists",
        "BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS LPUSH LPUSHX LRANGE \
         LREM LSET LTRIM RPOP RPOPLPUSH RPUSH RPUSHX",
    ),
    (
        "sets",
        "SADD SCARD SDIFF SDIFFSTORE SINTER SINTERCARD SINTERSTORE SISMEMBER SMEMBERS SMISMEMBER SMOVE SPOP \
         SRANDMEMBER SREM SSCAN SUNION SUNIONSTORE",
    ),
    (
        "sorted sets",
        "BZMPOP BZPOPMAX BZPOPMIN ZADD ZCARD ZCOUNT ZDIFF ZDIFFSTORE ZINCRBY ZINTER ZINTERCARD ZINTERSTORE \
         ZLEXCOUNT ZMPOP ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE \
         ZRANK ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX \
         ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION ZUNIONSTORE",
    ),
    (
        "streams",
        "XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE \
         XSETID XTRIM",
    ),
    (
        "pub/sub",
        "PSUBSCRIBE PUBLISH PUBSUB PUNSUBSCRIBE SPUBLISH SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE",
    ),
    ("atomic changes to several keys", "COPY MOVE RENAMENX SWAPDB"),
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
