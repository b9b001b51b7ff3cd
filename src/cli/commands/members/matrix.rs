//! `starling members --matrix`: every node's view of every other.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::Client;
use starling_core::ring::entry::Name;
use starling_core::wire::client::{Health, MemberView, Topology};
use starling_scenario::snapshot::{self, health_name};
use starling_text::to_line;

use crate::output::node_names::natural_order;
use crate::output::{Columns, coloured};

/// The timeout for each node, unless `--deadline` is given.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// Each node's view of the members, or `None` if it did not reply.
type Views = Vec<(Name, Option<Topology>)>;

/// Queries every member in parallel. The result is in natural order: n2 before n10.
pub(crate) fn ask(client: &Client) -> Views {
    let mut names: Vec<Name> = client.members().into_iter().map(|member| member.entry.name).collect();
    names.sort_by_key(|name| natural_order(name.as_str()));
    let topologies = block_on(client.batch(names.iter().map(|name| client.topology_of(name))));
    names.into_iter().zip(topologies.into_iter().map(Result::ok)).collect()
}

/// The views as a table with a row for each node that was asked, or as JSON lines.
pub(crate) fn render(views: &Views, json: bool) -> String {
    if json {
        let lines = views.iter().map(|(name, topology)| to_line(&ViewJson::of(name, topology.as_ref())));
        return lines.collect::<Vec<_>>().join("\n");
    }
    let headings: Vec<&str> =
        ["node"].into_iter().chain(views.iter().map(|(name, _)| name.as_str())).collect();
    let mut columns = Columns::new(&headings);
    for (observer, topology) in views {
        let belief = |name: &Name| {
            let Some(topology) = topology else { return coloured("?", false) };
            let member = topology.members.iter().find(|member| member.entry.name == *name);
            match member {
                _ if name == observer => "-".into(),
                Some(member) => coloured(snapshot::belief(member), is_well(member)),
                None => coloured("unknown", false),
            }
        };
        columns.row([observer.as_str().into()].into_iter().chain(views.iter().map(|(name, _)| belief(name))));
    }
    columns.text()
}

fn is_well(member: &MemberView) -> bool {
    member.health == Health::Alive && member.reachable
}

/// One node's view.
#[derive(Serialize)]
struct ViewJson<'a> {
    node: &'a str,
    /// The members by name, or `None` if the node did not reply.
    members: Option<BTreeMap<&'a str, BeliefJson>>,
}

#[derive(Serialize)]
struct BeliefJson {
    health: &'static str,
    reachable: bool,
}

impl ViewJson<'_> {
    fn of<'a>(observer: &'a Name, topology: Option<&'a Topology>) -> ViewJson<'a> {
        let belief = |member: &'a MemberView| {
            let belief = BeliefJson { health: health_name(member.health), reachable: member.reachable };
            (member.entry.name.as_str(), belief)
        };
        let members = topology.map(|topology| topology.members.iter().map(belief).collect());
        ViewJson { node: observer.as_str(), members }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::members::tests::topology;

    #[test]
    fn every_node_has_a_row() {
        let names = ["n2", "n10"].map(|name| Name::new(name).unwrap());
        let views = vec![(names[0].clone(), None), (names[1].clone(), Some(topology()))];
        assert_eq!(render(&views, false), "node  n2    n10\nn2    ?     ?\nn10   down  -");
        let json = r#"{"node":"n10","members":{"n10":{"health":"alive","reachable":true},"n2":{"health":"down","reachable":false}}}"#;
        assert_eq!(render(&views, true), format!("{{\"node\":\"n2\",\"members\":null}}\n{json}"));
    }
}
