//! Commands that set up or test a connection.

use bytes::Bytes;
use starling_client::WallTime;

use super::REDIS_VERSION;
use super::arguments::{integer, keyword};
use super::unsupported::refuse_subcommand;
use crate::error::{Error, Result, excerpt};
use crate::namespace::DATABASES;
use crate::resp::{Protocol, Reply, parse_integer};
use crate::session::Session;

pub(super) fn ping(_: WallTime, arguments: &[Bytes]) -> Result<Reply> {
    match arguments {
        [] => Ok(Reply::status("PONG")),
        [message] => Ok(message.clone().into()),
        _ => Err(Error::arity("ping")),
    }
}

pub(super) fn echo(_: WallTime, arguments: &[Bytes]) -> Result<Reply> {
    Ok(arguments[0].clone().into())
}

pub(super) fn auth(session: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    match arguments {
        [token] => session.authenticate(None, token)?,
        [user, token] => session.authenticate(Some(user), token)?,
        _ => return Err(Error::SYNTAX),
    }
    Ok(Reply::OK)
}

pub(super) fn hello(session: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    let protocol = match arguments.first().map(|version| parse_integer(version)) {
        None => session.protocol,
        Some(Some(2)) => Protocol::Resp2,
        Some(Some(3)) => Protocol::Resp3,
        Some(Some(_)) => return Err(Error::fixed("NOPROTO unsupported protocol version")),
        Some(None) => return Err(Error::generic("Protocol version is not an integer or out of range")),
    };
    // Nothing changes unless all options are accepted.
    let mut updated = session.clone();
    updated.protocol = protocol;
    let mut options = arguments.get(1..).unwrap_or_default();
    while let [option, rest @ ..] = options {
        options = match (&*keyword(option), rest) {
            ("AUTH", [user, token, rest @ ..]) => updated.authenticate(Some(user), token).map(|()| rest)?,
            ("SETNAME", [name, rest @ ..]) => set_name(&mut updated, name).map(|()| rest)?,
            _ => return Err(Error::generic(format!("Syntax error in HELLO option '{}'", excerpt(option)))),
        };
    }
    if updated.access().is_err() {
        return Err(Error::fixed("NOAUTH send AUTH TOKEN first, or HELLO 3 AUTH default TOKEN"));
    }
    *session = updated;
    Ok(Reply::map([
        ("server", Reply::text("starling")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Integer(protocol as i64)),
        ("id", Reply::Integer(session.id)),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text("master")),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

pub(super) fn select(session: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    let database = u8::try_from(integer(&arguments[0])?).ok().filter(|database| *database < DATABASES);
    session.database = database.ok_or(Error::fixed("ERR DB index is out of range"))?;
    session.needs_select = false;
    Ok(Reply::OK)
}

pub(super) fn client(session: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    match (&*keyword(&arguments[0]), &arguments[1..]) {
        ("ID", []) => Ok(Reply::Integer(session.id)),
        ("GETNAME", []) => Ok(session.name.clone().into()),
        ("SETNAME", [name]) => set_name(session, name).map(|()| Reply::OK),
        // Libraries announce their name and version on every connection. The gateway has no use for them.
        ("SETINFO", [_, _]) => Ok(Reply::OK),
        _ => Err(refuse_subcommand("CLIENT", &arguments[0], "ID, GETNAME, SETNAME and SETINFO")),
    }
}

fn set_name(session: &mut Session, name: &Bytes) -> Result<()> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Error::generic("Client names cannot contain spaces, newlines or special characters."));
    }
    session.name = (!name.is_empty()).then(|| name.clone());
    Ok(())
}
