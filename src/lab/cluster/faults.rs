//! Pushes link faults and client faults to the lab's nodes.

use futures_lite::future::block_on;
use starling_client::{AdminError, Client};
use starling_core::ring::Zone;
use starling_core::ring::entry::Name;
use starling_core::wire::client::{
    AdminAnswer, AdminRequest, ClientFaultSource, Code, Request, ServerRequest,
};
use starling_scenario::link_faults::LinkFaults;

use super::super::process::State;
use super::client_faults::ClientFaults;
use super::client_faults::command::Rule;
use super::{Lab, OWN_CLIENT, START_DEADLINE};

impl Lab {
    /// The faults between clients and the cluster.
    #[must_use]
    pub fn client_faults(&self) -> &ClientFaults {
        &self.client_faults
    }

    /// Sets a client fault. The result is as for [`change_faults`](Lab::change_faults).
    pub fn set_client_fault(&mut self, rule: Rule) -> Result<Vec<String>, String> {
        if self.client_fault_port.is_none() {
            let port = self.client_faults.start_responder();
            self.client_fault_port =
                Some(port.map_err(|error| format!("cannot open a port for client faults: {error}"))?);
        }
        self.client_faults.set(rule);
        self.change_faults(|_, _| {})
    }

    /// Removes all link faults and client faults. The result is as for [`change_faults`](Lab::change_faults).
    pub fn heal(&mut self) -> Result<Vec<String>, String> {
        self.client_faults.heal();
        self.change_faults(|faults, _| faults.heal())
    }

    /// Sets the round-trip time between zones. The result is as for [`change_faults`](Lab::change_faults).
    pub fn set_round_trip(&mut self, pairs: &[(Zone, Zone)], millis: u32) -> Result<Vec<String>, String> {
        self.zones.set_round_trip(pairs, millis);
        self.change_faults(|_, _| {})
    }

    fn has_plain_links(&self) -> bool {
        self.faults.is_empty() && self.zones.round_trips().is_empty()
    }

    pub(super) fn has_faults(&self) -> bool {
        !self.has_plain_links() || !self.client_faults.is_empty()
    }

    /// Changes the link faults and applies them on the running nodes. Paused and stopped nodes get them when
    /// they run again; the result has a message for each such node.
    pub fn change_faults(
        &mut self,
        change: impl FnOnce(&mut LinkFaults, &[String]),
    ) -> Result<Vec<String>, String> {
        change(&mut self.faults, &self.record.names());
        let mut later = Vec::new();
        for index in 0..self.nodes.len() {
            let name = self.nodes[index].name.clone();
            match self.nodes[index].state(&mut self.supervisor) {
                State::Running { .. } | State::Left => {}
                State::Paused { .. } => {
                    later.push(format!("{name}: paused; the change applies when it is resumed"))
                }
                State::Down(_) | State::Failed(_) => {
                    later.push(format!("{name}: not running; the change applies when it is restarted"));
                }
            }
        }
        self.apply_faults(&self.record.names())?;
        Ok(later)
    }

    /// Applies the faults on those of these nodes that are running, and retries until they respond. Nothing else would
    /// correct a node that missed a change, and it may be slow for good reasons: it works off its backlog after a pause,
    /// or it has just found that its data directory is stale, and refuses connections until it has rejoined or exited.
    pub(super) fn apply_faults(&mut self, names: &[String]) -> Result<(), String> {
        self.retry(START_DEADLINE, |lab| {
            let mut running = lab.running_names();
            running.retain(|name| names.contains(name));
            lab.send_faults(&running)
        })
    }

    /// Sends the link faults and client faults to these running nodes, in parallel.
    fn send_faults(&mut self, names: &[String]) -> Result<(), String> {
        let mut tasks = Vec::new();
        for name in names {
            let link_faults: Vec<AdminRequest> = if self.has_plain_links() {
                vec![AdminRequest::ClearFaults]
            } else {
                let peers = self.record.nodes.iter().filter(|peer| peer.name != *name);
                peers
                    .map(|peer| {
                        let (outbound, inbound) = self.faults.at(name, &peer.name);
                        let outbound = self.zones.delayed(name, &peer.name, outbound);
                        AdminRequest::SetFault { peer: peer.address, outbound, inbound }
                    })
                    .collect()
            };
            let mut requests = Vec::from_iter(link_faults.into_iter().map(Request::from));
            if let Some(port) = self.client_fault_port {
                let source = ClientFaultSource { port, exempt_client: OWN_CLIENT.to_owned() };
                requests.push(Request::Server(ServerRequest::SetClientFaults(
                    (!self.client_faults.is_empty()).then_some(source),
                )));
            }
            let client = self.client(name);
            let wanted = name.clone();
            tasks.push((
                name,
                async_std::task::spawn(async move {
                    let client = client?;
                    let wanted = Name::new(wanted)?;
                    for request in requests {
                        send_admin_request(&client, &wanted, request)
                            .await
                            .map_err(|error| error.to_string())?;
                    }
                    Ok::<(), String>(())
                }),
            ));
        }
        let mut failed = Vec::new();
        for (name, task) in tasks {
            if let Err(error) = block_on(task) {
                self.clients.remove(name);
                failed.push(format!("cannot set the network faults on {name}: {error}"));
            }
        }
        if failed.is_empty() { Ok(()) } else { Err(failed.join("\n")) }
    }
}

/// Sends an idempotent admin request. If the connection was lost, for example because the node was paused for
/// too long, retries once on a new connection.
async fn send_admin_request(
    client: &Client,
    node: &Name,
    request: Request,
) -> Result<AdminAnswer, AdminError> {
    match client.send_admin(node, request.clone()).await {
        Err(AdminError::Unknown(problem) | AdminError::NotDone(problem))
            if problem.code == Code::Connection =>
        {
            client.send_admin(node, request).await
        }
        result => result,
    }
}
