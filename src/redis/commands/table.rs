//! The name, arity and implementation of every command.

use super::Action::{Read, Set, Write};
use super::Kind::{EachKey, Key, Keyspace, Local, Script, Stateless};
use super::expiry::TimeFormat::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::{
    Combine, Command, Control, KeyspaceCommand, Kind, ScriptForm, connection, expiry, hashes, info, keys,
    server, set, strings,
};
use crate::resp::Reply;

const fn command(name: &'static str, arity: i64, kind: Kind) -> Command {
    Command { name, arity, kind }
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
    command("mget", -2, EachKey { action: Read(strings::mget), stride: 1, combine: Combine::Array }),
    command("mset", -3, EachKey { action: Set(set::set), stride: 2, combine: Combine::Last }),
    command("msetnx", -3, EachKey { action: Write(strings::setnx), stride: 2, combine: Combine::OnlyKey }),
    // Keys.
    command("del", -2, EachKey { action: Write(keys::del), stride: 1, combine: Combine::Count }),
    command("unlink", -2, EachKey { action: Write(keys::del), stride: 1, combine: Combine::Count }),
    command("exists", -2, EachKey { action: Read(keys::exists), stride: 1, combine: Combine::Count }),
    command("touch", -2, EachKey { action: Read(keys::exists), stride: 1, combine: Combine::Count }),
    command("type", 2, Key(Read(keys::type_of))),
    command("rename", 3, Keyspace(KeyspaceCommand::Rename)),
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
