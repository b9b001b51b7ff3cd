//! The operators' commands, which run on the production [`Operator`].

use std::time::Duration;

use starling_admin::{Done, Issued, Operator, Result, Survey};
use starling_core::access::{AccessList, Grant, KeyId, Kind, Rights};
use starling_core::ring::edit::RingEdit;
use starling_core::ring::replicas::Replicas;
use starling_core::wire::access::AccessRequest;
use starling_core::wire::client::{Code, MemberView, Problem};

use crate::host;

/// How many keys show that the slots have their quorums and their data.
const KEYS: usize = 24;

/// A command. Its numbers are hosts.
#[derive(Clone, Debug)]
pub(super) enum Command {
    Invite(usize, KeyId),
    Add(usize),
    Leave(Vec<usize>, Issued),
    Remove(Vec<usize>, Issued),
    GiveUp(Vec<usize>),
    Replace([usize; 2], Issued),
    Replicas(Replicas),
    Cancel,
    /// `access revoke` of a peer that has not run, as far as the list knows.
    RevokePeer(usize),
    /// With the time at which the token expires.
    CreateToken(KeyId, i64),
    RevokeToken(KeyId),
    RotateCa,
    /// Writes this value to some keys.
    Write(&'static str),
    /// Fails unless those keys have this value.
    Read(&'static str),
}

/// The result of a command that has succeeded.
#[derive(Debug)]
pub(super) enum Success {
    NothingToChange,
    Changed(Done),
    /// With the access list afterwards.
    Listed(AccessList),
    Other,
}

impl Command {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Command::Invite(..) => "invite",
            Command::Add(_) => "add",
            Command::Leave(..) => "leave",
            Command::Remove(..) => "remove",
            Command::GiveUp(_) => "remove --data-lost",
            Command::Replace(..) => "replace",
            Command::Replicas(_) => "set --replicas",
            Command::Cancel => "cancel",
            Command::RevokePeer(_) => "access revoke",
            Command::CreateToken(..) => "token create",
            Command::RevokeToken(_) => "token revoke",
            Command::RotateCa => "rotate-ca",
            Command::Write(_) => "set",
            Command::Read(_) => "get",
        }
    }

    /// The hosts whose access the command ends.
    pub(super) fn departing(&self) -> &[usize] {
        match self {
            Command::Leave(hosts, _) | Command::Remove(hosts, _) | Command::GiveUp(hosts) => hosts,
            Command::Replace([old, _], _) | Command::RevokePeer(old) => std::slice::from_ref(old),
            _ => &[],
        }
    }

    /// `prompt` is how long the user takes to agree to a plan.
    pub(super) async fn run(&self, mut operator: Operator, prompt: Duration) -> Result<Success> {
        let grant = |grant| operator.list_after(AccessRequest::Grant(grant));
        match *self {
            Command::Invite(host, key) => {
                grant(Grant::peer(key, &host::name(host))).await.map(Success::Listed)
            }
            Command::CreateToken(id, expires) => {
                let rights = Rights { role: "reader".to_owned(), prefixes: None, expires: Some(expires) };
                grant(Grant::new(id, &format!("{id:?}"), Kind::Token(rights))).await.map(Success::Listed)
            }
            Command::RevokeToken(id) => revoke(operator, |_, grant| grant.id == id).await,
            Command::RevokePeer(host) => {
                revoke(operator, |list, grant| {
                    grant.name == host::name(host) && list.nodes_of(grant.id).next().is_none()
                })
                .await
            }
            Command::RotateCa => operator.rotate_ca().await.map(Success::Listed),
            Command::Cancel => operator.cancel().await.map(|_| Success::Other),
            Command::Write(value) => {
                for key in keys() {
                    operator.client.set(key, value).await.map_err(|error| error.problem().clone())?;
                }
                Ok(Success::Other)
            }
            Command::Read(value) => {
                for key in keys() {
                    let reading = operator.client.get(&key).await.map_err(|error| error.problem().clone())?;
                    if reading.values() != [value] {
                        return Err(failed(format!("{key} has {:?}", reading.values())));
                    }
                }
                Ok(Success::Other)
            }
            _ => {
                let survey = operator.survey().await?;
                let (edits, issued) = self.edits(&survey)?;
                let Some(plan) = survey.plan(edits, issued)? else { return Ok(Success::NothingToChange) };
                operator.client.platform().sleep(prompt).await;
                operator.execute(&plan, &mut |_| {}).await.map(Success::Changed)
            }
        }
    }

    fn edits(&self, survey: &Survey) -> Result<(Vec<RingEdit>, Issued)> {
        let find = |host: &usize| {
            let member =
                survey.topology.members.iter().find(|member| member.entry.name.as_str() == host::name(*host));
            member.ok_or_else(|| failed("no such node".to_owned()))
        };
        let each = |hosts: &[usize], edit: &dyn Fn(&MemberView) -> Result<RingEdit>| {
            hosts.iter().map(|host| edit(find(host)?)).collect::<Result<Vec<_>>>()
        };
        Ok(match self {
            Command::Add(host) => (vec![survey.add(find(host)?)?], Issued::Undecided),
            Command::Leave(hosts, issued) => (each(hosts, &|member| survey.leave(member))?, *issued),
            Command::Remove(hosts, issued) => (each(hosts, &|member| survey.remove(member, false))?, *issued),
            Command::GiveUp(hosts) => (each(hosts, &|member| survey.remove(member, true))?, Issued::Keep),
            Command::Replace([old, new], issued) => {
                (vec![survey.replace([find(old)?, find(new)?], 1, true)?], *issued)
            }
            Command::Replicas(count) => (vec![RingEdit::Replicas(*count)], Issued::Undecided),
            _ => (Vec::new(), Issued::Undecided),
        })
    }
}

async fn revoke(mut operator: Operator, is_meant: impl Fn(&AccessList, &Grant) -> bool) -> Result<Success> {
    let list = operator.list().await?;
    let grant = list.valid().into_values().find(|grant| is_meant(&list, grant));
    operator.revoke(&[grant.ok_or_else(|| failed("no such grant".to_owned()))?]).await.map(Success::Listed)
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key {number}"))
}

pub(super) fn failed(message: String) -> Problem {
    Problem::new(Code::BadRequest, message)
}
