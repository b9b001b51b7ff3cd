//! The name, arity and implementation of every command.

use bytes::Bytes;

use super::Action::{Delete, Read, Set, Write};
use super::Kind::{EachKey, Key, Keyspace, Local, Script, Stateless};
use super::expiry::TimeFormat::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::lists::End::{Left, Right};
use super::sets::Operator::{Difference, Intersection, Union};
use super::sorted_sets::By::{Lex, Rank, Score};
use super::sorted_sets::Order::{Ascending, Descending};
use super::{
    Combine, Command, Control, KeyspaceCommand, Kind, ScriptForm, connection, expiry, hashes, info, keys,
    lists, moves, server, set, sets, sorted_sets, strings,
};
use crate::error::Result;
use crate::resp::Reply;
use crate::view::View;

const fn command(name: &'static str, arity: i64, kind: Kind) -> Command {
    Command { name, arity, kind }
}

type OnView = fn(&mut View, &[Bytes]) -> Result<Reply>;

/// A write whose first two arguments are keys.
const fn on_pair(run: OnView) -> Kind {
    Kind::Keys { run, stride: 1, count: Some(2), writes: true }
}

/// A command whose arguments are all keys.
const fn on_all(writes: bool, run: OnView) -> Kind {
    Kind::Keys { run, stride: 1, count: None, writes }
}

/// Searched in order, so the most frequent commands come first.
pub(super) static COMMANDS: &[Command] = &[
    // Strings.
    command("get", 2, Key(Read(strings::get))),
    command("set", -3, Key(Set(set::set))),
    command("setex", 4, Key(Set(set::setex))),
    command("psetex", 4, Key(Set(set::psetex))),
    command("getset", 3, Key(Set(set::getset))),
    command("setnx", 3, Key(Write(strings::setnx))),
    command("incr", 2, Key(Write(|entry, _| strings::add(entry, 1)))),
    command("decr", 2, Key(Write(|entry, _| strings::add(entry, -1)))),
    command("incrby", 3, Key(Write(strings::incrby))),
    command("decrby", 3, Key(Write(strings::decrby))),
    command("incrbyfloat", 3, Key(Write(strings::incrbyfloat))),
    command("getdel", 2, Key(Write(strings::getdel))),
    command("getex", -2, Key(Write(strings::getex))),
    command("strlen", 2, Key(Read(strings::strlen))),
    command("append", 3, Key(Write(strings::append))),
    command("getrange", 4, Key(Read(strings::getrange))),
    command("setrange", 4, Key(Write(strings::setrange))),
    command("mget", -2, EachKey { action: Read(strings::get), stride: 1, combine: Combine::Array }),
    command("mset", -3, EachKey { action: Set(set::set), stride: 2, combine: Combine::Last }),
    command("msetnx", -3, Kind::Keys { run: strings::msetnx, stride: 2, count: None, writes: true }),
    // Keys.
    command("del", -2, EachKey { action: Delete(keys::del), stride: 1, combine: Combine::Sum }),
    command("unlink", -2, EachKey { action: Delete(keys::del), stride: 1, combine: Combine::Sum }),
    command("exists", -2, EachKey { action: Read(keys::exists), stride: 1, combine: Combine::Sum }),
    command("touch", -2, EachKey { action: Read(keys::exists), stride: 1, combine: Combine::Sum }),
    command("type", 2, Key(Read(keys::type_of))),
    command("rename", 3, on_pair(moves::rename)),
    command("renamenx", 3, on_pair(moves::renamenx)),
    command("copy", -3, on_pair(moves::copy)),
    command("scan", -2, Keyspace(KeyspaceCommand::Scan)),
    command("keys", 2, Keyspace(KeyspaceCommand::Keys)),
    command("dbsize", 1, Keyspace(KeyspaceCommand::DbSize)),
    command("flushdb", -1, Keyspace(KeyspaceCommand::FlushDb)),
    command("flushall", -1, Keyspace(KeyspaceCommand::FlushAll)),
    // Expiry.
    command("expire", -3, Key(Write(|entry, arguments| expiry::expire(entry, arguments, Seconds)))),
    command("pexpire", -3, Key(Write(|entry, arguments| expiry::expire(entry, arguments, Millis)))),
    command("expireat", -3, Key(Write(|entry, arguments| expiry::expire(entry, arguments, UnixSeconds)))),
    command("pexpireat", -3, Key(Write(|entry, arguments| expiry::expire(entry, arguments, UnixMillis)))),
    command("ttl", 2, Key(Read(|entry, _| expiry::ttl(entry, Seconds)))),
    command("pttl", 2, Key(Read(|entry, _| expiry::ttl(entry, Millis)))),
    command("expiretime", 2, Key(Read(|entry, _| expiry::ttl(entry, UnixSeconds)))),
    command("pexpiretime", 2, Key(Read(|entry, _| expiry::ttl(entry, UnixMillis)))),
    command("persist", 2, Key(Write(expiry::persist))),
    // Scripts and transactions.
    command("evalsha", -3, Script(ScriptForm { by_digest: true, is_read_only: false })),
    command("eval", -3, Script(ScriptForm { by_digest: false, is_read_only: false })),
    command("evalsha_ro", -3, Script(ScriptForm { by_digest: true, is_read_only: true })),
    command("eval_ro", -3, Script(ScriptForm { by_digest: false, is_read_only: true })),
    command("script", -2, Local(server::script)),
    command("multi", 1, Kind::Control(Control::Multi)),
    command("exec", 1, Kind::Control(Control::Exec)),
    command("discard", 1, Kind::Control(Control::Discard)),
    command("watch", -2, Kind::Control(Control::Watch)),
    command("unwatch", 1, Kind::Control(Control::Unwatch)),
    // Hashes.
    command("hset", -4, Key(Write(hashes::hset))),
    command("hmset", -4, Key(Write(hashes::hmset))),
    command("hsetnx", 4, Key(Write(hashes::hsetnx))),
    command("hdel", -3, Key(Write(hashes::hdel))),
    command("hincrby", 4, Key(Write(hashes::hincrby))),
    command("hincrbyfloat", 4, Key(Write(hashes::hincrbyfloat))),
    command("hget", 3, Key(Read(hashes::hget))),
    command("hmget", -3, Key(Read(hashes::hmget))),
    command("hgetall", 2, Key(Read(hashes::hgetall))),
    command("hexists", 3, Key(Read(hashes::hexists))),
    command("hlen", 2, Key(Read(hashes::hlen))),
    command("hkeys", 2, Key(Read(hashes::hkeys))),
    command("hvals", 2, Key(Read(hashes::hvals))),
    command("hstrlen", 3, Key(Read(hashes::hstrlen))),
    command("hscan", -3, Key(Read(hashes::hscan))),
    command("hrandfield", -2, Key(Read(hashes::hrandfield))),
    // Sets.
    command("sadd", -3, Key(Write(sets::sadd))),
    command("srem", -3, Key(Write(sets::srem))),
    command("spop", -2, Key(Write(sets::spop))),
    command("scard", 2, Key(Read(sets::scard))),
    command("sismember", 3, Key(Read(sets::sismember))),
    command("smismember", -3, Key(Read(sets::smismember))),
    command("smembers", 2, Key(Read(sets::smembers))),
    command("sscan", -3, Key(Read(sets::sscan))),
    command("srandmember", -2, Key(Read(sets::srandmember))),
    command("smove", 4, on_pair(moves::smove)),
    command("sunion", -2, on_all(false, |view, names| sets::combine(view, names, Union))),
    command("sunionstore", -3, on_all(true, |view, names| sets::store(view, names, Union))),
    command("sinter", -2, on_all(false, |view, names| sets::combine(view, names, Intersection))),
    command("sinterstore", -3, on_all(true, |view, names| sets::store(view, names, Intersection))),
    command("sdiff", -2, on_all(false, |view, names| sets::combine(view, names, Difference))),
    command("sdiffstore", -3, on_all(true, |view, names| sets::store(view, names, Difference))),
    // Sorted sets.
    command("zadd", -4, Key(Write(sorted_sets::zadd))),
    command("zincrby", 4, Key(Write(sorted_sets::zincrby))),
    command("zrem", -3, Key(Write(sorted_sets::zrem))),
    command("zremrangebyrank", 4, Key(Write(|entry, words| sorted_sets::remove_range(entry, words, Rank)))),
    command("zremrangebyscore", 4, Key(Write(|entry, words| sorted_sets::remove_range(entry, words, Score)))),
    command("zremrangebylex", 4, Key(Write(|entry, words| sorted_sets::remove_range(entry, words, Lex)))),
    command("zpopmin", -2, Key(Write(|entry, words| sorted_sets::pop(entry, words, Ascending)))),
    command("zpopmax", -2, Key(Write(|entry, words| sorted_sets::pop(entry, words, Descending)))),
    command("zcard", 2, Key(Read(sorted_sets::zcard))),
    command("zscore", 3, Key(Read(sorted_sets::zscore))),
    command("zmscore", -3, Key(Read(sorted_sets::zmscore))),
    command("zrank", -3, Key(Read(|entry, words| sorted_sets::rank(entry, words, Ascending)))),
    command("zrevrank", -3, Key(Read(|entry, words| sorted_sets::rank(entry, words, Descending)))),
    command("zcount", 4, Key(Read(|entry, words| sorted_sets::count_range(entry, words, Score)))),
    command("zlexcount", 4, Key(Read(|entry, words| sorted_sets::count_range(entry, words, Lex)))),
    command("zrange", -4, Key(Read(sorted_sets::zrange))),
    command("zrevrange", -4, Key(Read(|entry, words| sorted_sets::range(entry, words, Rank, Descending)))),
    command(
        "zrangebyscore",
        -4,
        Key(Read(|entry, words| sorted_sets::range(entry, words, Score, Ascending))),
    ),
    command(
        "zrevrangebyscore",
        -4,
        Key(Read(|entry, words| sorted_sets::range(entry, words, Score, Descending))),
    ),
    command("zrangebylex", -4, Key(Read(|entry, words| sorted_sets::range(entry, words, Lex, Ascending)))),
    command(
        "zrevrangebylex",
        -4,
        Key(Read(|entry, words| sorted_sets::range(entry, words, Lex, Descending))),
    ),
    command("zscan", -3, Key(Read(sorted_sets::zscan))),
    command("zrandmember", -2, Key(Read(sorted_sets::zrandmember))),
    // Lists.
    command("lpush", -3, Key(Write(|entry, words| lists::push(entry, words, Left)))),
    command("rpush", -3, Key(Write(|entry, words| lists::push(entry, words, Right)))),
    command("lpushx", -3, Key(Write(|entry, words| lists::push_if_present(entry, words, Left)))),
    command("rpushx", -3, Key(Write(|entry, words| lists::push_if_present(entry, words, Right)))),
    command("lpop", -2, Key(Write(|entry, words| lists::pop(entry, words, Left)))),
    command("rpop", -2, Key(Write(|entry, words| lists::pop(entry, words, Right)))),
    command("lset", 4, Key(Write(lists::lset))),
    command("linsert", 5, Key(Write(lists::linsert))),
    command("lrem", 4, Key(Write(lists::lrem))),
    command("ltrim", 4, Key(Write(lists::ltrim))),
    command("llen", 2, Key(Read(lists::llen))),
    command("lindex", 3, Key(Read(lists::lindex))),
    command("lrange", 4, Key(Read(lists::lrange))),
    command("lpos", -3, Key(Read(lists::lpos))),
    command("lmove", 5, on_pair(moves::lmove)),
    command("rpoplpush", 3, on_pair(|view, names| moves::move_element(view, names, Right, Left))),
    // The connection and the gateway.
    command("ping", -1, Stateless(connection::ping)),
    command("echo", 2, Stateless(connection::echo)),
    command("hello", -1, Local(connection::hello)),
    command("auth", -2, Local(connection::auth)),
    command("select", 2, Local(connection::select)),
    command("client", -2, Local(connection::client)),
    // Reads are always linearizable, whether or not the client would accept stale ones.
    command("readonly", 1, Local(|_, _| Ok(Reply::OK))),
    command("readwrite", 1, Local(|_, _| Ok(Reply::OK))),
    command("quit", -1, Kind::Control(Control::Quit)),
    command("time", 1, Stateless(server::time)),
    command("info", -1, Local(info::info)),
    command("config", -2, Local(server::config)),
    command("command", -1, Local(server::command)),
];
