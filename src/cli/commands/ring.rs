//! `starling ring`: the replicas of a key, or each node's share of the ring.

use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::Client;
use starling_core::ring::placement::Ring;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::ring::view::RingView;
use starling_core::wire::client::Topology;
use starling_text::{self as text, Text, to_line};

use crate::args::connection::ConnectionArgs;
use crate::cluster::ring_change::change_text;
use crate::cluster::status::ask_reachable;
use crate::failure::{CommandResult, Failure};
use crate::output::node_names::{NodeNames, natural_order};
use crate::output::{self, Columns, OutputOptions};
use crate::requests::session::Session;

/// Show each node's share of the ring, or the replicas of a key
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The hash space is divided into 16384 slots. A key's hash determines its slot, and the ring assigns each \
slot to N nodes, its replicas.

Examples:
  starling ring --lab ./lab
  starling ring user:1 --lab ./lab")]
pub(crate) struct RingArgs {
    /// Show the slot and replicas of this key
    #[arg(value_name = "KEY", allow_hyphen_values = true)]
    name: Option<String>,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl RingArgs {
    pub(crate) fn run(self) -> CommandResult {
        let key = self.name.as_deref().map(|key| text::parse_bytes(key, self.shown.base64));
        let key = key.transpose().map_err(Failure::Usage)?;
        let session = Session::connect(&self.connection)?;
        let topology = block_on(session.client().topology()).map_err(Failure::failed)?;
        let mut text = render(&topology, key.as_deref(), self.shown).map_err(Failure::failed)?;
        if key.is_none()
            && !self.shown.json
            && let Some(change) = changing(session.client())
        {
            text = format!("{text}\nchanging: {change}");
        }
        output::line(&text);
        Ok(())
    }
}

/// Describes the ring change in progress, if any.
fn changing(client: &Client) -> Option<String> {
    change_text(client, &ask_reachable(client))
}

#[derive(Serialize)]
struct KeyJson {
    key: Text,
    slot: u16,
    #[serde(rename = "owners")]
    replicas: Vec<String>,
}

#[derive(Serialize)]
struct ShareJson {
    node: String,
    id: String,
    zone: String,
    weight: u16,
    slots: u32,
    share: f64,
    of_fair: f64,
}

/// Formats the replicas of `key` or, without a key, every node's share of the ring.
pub(crate) fn render(
    topology: &Topology,
    key: Option<&[u8]>,
    shown: OutputOptions,
) -> Result<String, String> {
    let Some(cluster) = topology.cluster else {
        return Err("the cluster has not been bootstrapped, so there is no ring yet".to_owned());
    };
    let entries = topology.members.iter().map(|member| &member.entry);
    let view = RingView::build(cluster, topology.replicas, entries).ok_or("the ring has no members yet")?;
    let names = NodeNames::of_members(&topology.members);
    Ok(match key {
        Some(key) => replicas(view.ring(), key, &names, shown),
        None => shares(view.ring(), &names, shown.json),
    })
}

fn replicas(ring: &Ring, key: &[u8], names: &NodeNames, shown: OutputOptions) -> String {
    let slot = Slot::of_key(key);
    // In preference-list order.
    let replicas: Vec<String> = ring.replicas_of(slot).iter().map(|node| names.of(*node)).collect();
    if shown.json {
        to_line(&KeyJson { key: Text::of(key, shown.base64), slot: slot.get(), replicas })
    } else {
        format!("{}: slot {slot}, owned by {}", text::shown(key, shown.base64), replicas.join(", "))
    }
}

fn shares(ring: &Ring, names: &NodeNames, json: bool) -> String {
    let mut shares: Vec<ShareJson> = ring
        .members()
        .iter()
        .map(|member| {
            let slots = ring.load(member.node);
            ShareJson {
                node: names.of(member.node),
                id: member.node.to_string(),
                zone: member.zone.to_string(),
                weight: member.weight.get(),
                slots,
                share: rounded(f64::from(slots) / f64::from(SLOTS)),
                of_fair: rounded(f64::from(slots) / ring.fair_share(member.node).max(1.0)),
            }
        })
        .collect();
    shares.sort_by_key(|share| natural_order(&share.node));
    if json {
        return shares.iter().map(to_line).collect::<Vec<_>>().join("\n");
    }
    let mut columns = Columns::new(&["node", "zone", ">weight", ">slots", ">of all keys", ">of fair share"]);
    for share in &shares {
        columns.row([
            share.node.clone(),
            share.zone.clone(),
            share.weight.to_string(),
            share.slots.to_string(),
            format!("{:.1}%", 100.0 * share.share),
            format!("{:.3}", share.of_fair),
        ]);
    }
    let most = shares.iter().map(|share| share.of_fair).fold(0.0, f64::max);
    let least = shares.iter().map(|share| share.of_fair).fold(f64::INFINITY, f64::min);
    let mut zones: Vec<&str> = shares.iter().map(|share| share.zone.as_str()).collect();
    zones.sort_unstable();
    zones.dedup();
    format!(
        "{}\n{SLOTS} slots with {} replicas each, {} nodes, {} zone{}; loads from {least:.3} to {most:.3} \
         of the fair share",
        columns.text(),
        ring.replicas().get().min(shares.len()),
        shares.len(),
        zones.len(),
        if zones.len() == 1 { "" } else { "s" },
    )
}

/// Rounds to four decimal places.
fn rounded(share: f64) -> f64 {
    (share * 1e4).round() / 1e4
}

#[cfg(test)]
mod tests {
    use starling_core::id::NodeId;
    use starling_core::ring::member::RingMember;
    use starling_core::ring::replicas::Replicas;

    use super::*;

    fn ring() -> (Ring, NodeNames) {
        let members: Vec<_> = (1..=3).map(|id| RingMember::new(NodeId(id))).collect();
        let names = (1..=3).map(|id| (NodeId(id), format!("n{id}"))).collect();
        (Ring::build(&members, Replicas::THREE), names)
    }

    #[test]
    fn three_nodes_own_every_slot() {
        let (ring, names) = ring();
        let json = shares(&ring, &names, true);
        assert_eq!(
            json.lines().next().unwrap(),
            r#"{"node":"n1","id":"0000000000000001","zone":"default","weight":1,"slots":16384,"share":1.0,"of_fair":1.0}"#
        );
        assert!(
            shares(&ring, &names, false)
                .ends_with("3 nodes, 1 zone; loads from 1.000 to 1.000 of the fair share")
        );
    }

    #[test]
    fn key_has_a_slot_and_three_replicas() {
        let (ring, names) = ring();
        let json = replicas(&ring, b"k", &names, OutputOptions { json: true, base64: false });
        let slot = Slot::of_key(b"k");
        assert!(json.starts_with(&format!(r#"{{"key":"k","slot":{slot},"owners":["n"#)), "{json}");
        assert!(replicas(&ring, b"k", &names, OutputOptions::default()).starts_with("k: slot "));
    }
}
