//! Commands about the gateway. It presents itself as a standalone primary, so that clients do not look for
//! replicas or cluster slots.

use bytes::Bytes;
use starling_client::WallTime;

use super::arguments::{flush_mode, keyword};
use super::table::COMMANDS;
use super::unsupported::refuse_subcommand;
use super::{Command, Control, Kind};
use crate::error::{Error, Result};
use crate::glob::Glob;
use crate::namespace::DATABASES;
use crate::resp::Reply;
use crate::session::Session;

pub(super) fn time(now: WallTime, _: &[Bytes]) -> Result<Reply> {
    let (seconds, micros) = (now.0 / 1_000, now.0 % 1_000 * 1_000);
    Ok(Reply::array([seconds, micros].map(Reply::text)))
}

/// Reports the Redis settings that come closest to how Starling behaves.
pub(super) fn config(session: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    let patterns = match (&*keyword(&arguments[0]), &arguments[1..]) {
        ("GET", patterns @ [_, ..]) => patterns,
        ("SET", _) => {
            return Err(Error::generic(
                "Starling does not support CONFIG SET, eviction or keyspace notifications",
            ));
        }
        _ => return Err(refuse_subcommand("CONFIG", &arguments[0], "GET")),
    };
    let globs = patterns.iter().map(|pattern| Glob::new(pattern.to_ascii_lowercase().into()));
    let globs = globs.collect::<Result<Vec<_>>>()?;
    let settings = [
        ("appendfsync", Reply::text("always")),
        ("appendonly", Reply::text("yes")),
        ("databases", Reply::text(DATABASES)),
        ("maxclients", Reply::text(session.gateway.connections_max)),
        ("maxmemory", Reply::text(0)),
        ("maxmemory-policy", Reply::text("noeviction")),
        ("notify-keyspace-events", Reply::text("")),
        ("save", Reply::text("")),
        ("timeout", Reply::text(0)),
    ];
    let is_wanted = |name: &str| globs.iter().any(|glob| glob.matches(name.as_bytes()));
    Ok(Reply::map(settings.into_iter().filter(|(name, _)| is_wanted(name))))
}

pub(super) fn command(_: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    let all = || Ok(Reply::array(COMMANDS.iter().map(describe)));
    let [subcommand, names @ ..] = arguments else { return all() };
    match (&*keyword(subcommand), names) {
        ("COUNT", []) => Ok(COMMANDS.len().into()),
        ("LIST", []) => Ok(Reply::array(COMMANDS.iter().map(|command| Reply::text(command.name)))),
        ("INFO", []) => all(),
        ("INFO", _) => {
            Ok(Reply::array(names.iter().map(|name| Command::named(name).map_or(Reply::Null, describe))))
        }
        _ => Err(refuse_subcommand("COMMAND", subcommand, "COUNT, LIST and INFO")),
    }
}

fn describe(command: &Command) -> Reply {
    // The positions of the first and the last key, and the distance between keys.
    let key_positions = match command.kind {
        Kind::Key(_) => [1, 1, 1],
        Kind::EachKey { stride, .. } => [1, -1, stride as i64],
        Kind::Keys { stride, count, .. } => [1, count.map_or(-1, |count| count as i64), stride as i64],
        Kind::Control(Control::Watch) => [1, -1, 1],
        _ => [0, 0, 0],
    };
    let flag = match command.kind {
        Kind::Key(_) | Kind::EachKey { .. } | Kind::Keys { .. } | Kind::Keyspace(_) => {
            Some(if command.writes() { "write" } else { "readonly" })
        }
        Kind::Script { .. } => Some("movablekeys"),
        _ => None,
    };
    let mut fields =
        vec![Reply::text(command.name), Reply::Integer(command.arity), Reply::array(flag.map(Reply::status))];
    fields.extend(key_positions.map(Reply::Integer));
    // No ACL categories, tips, key specifications or subcommands.
    fields.extend([const { Reply::Array(Vec::new()) }; 4]);
    Reply::Array(fields)
}

pub(super) fn script(session: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    let scripts = &session.application.scripts;
    match (&*keyword(&arguments[0]), &arguments[1..]) {
        ("LOAD", [source]) => Ok(Reply::text(&scripts.load(source)?.digest)),
        ("EXISTS", digests @ [_, ..]) => {
            Ok(Reply::array(digests.iter().map(|digest| scripts.get(digest).is_ok())))
        }
        ("FLUSH", mode) => {
            flush_mode(mode)?;
            scripts.clear();
            Ok(Reply::OK)
        }
        _ => Err(refuse_subcommand("SCRIPT", &arguments[0], "LOAD, EXISTS and FLUSH")),
    }
}
