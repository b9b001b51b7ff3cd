//! The API behind the page. Every call is a POST with a text body and a JSON response. The API is internal
//! and changes with the page.

use std::sync::Arc;

use async_std::sync::Mutex;
use async_std::task::spawn_blocking;
use bytes::Bytes;
use serde::Serialize;
use starling_check::scenario::decode;
use starling_check::snapshot::Snapshot;
use starling_text::to_line;

use super::Commands;
use super::simulation::{self, Simulator};
use super::tour;
use crate::load::{Load, LoadReport};
use crate::monitor::Monitor;

/// The parts of the lab that the page uses.
pub(super) struct Api {
    monitor: Arc<Mutex<Monitor>>,
    load: Load,
    commands: Arc<dyn Commands>,
    simulator: Simulator,
}

#[derive(Serialize)]
struct LiveState {
    snapshot: Snapshot,
    load: LoadReport,
}

impl Api {
    pub(super) fn new(monitor: Monitor, load: Load, commands: Arc<dyn Commands>) -> Api {
        Api { monitor: Arc::new(Mutex::new(monitor)), load, commands, simulator: Simulator::default() }
    }

    /// Handles one API call.
    pub(super) async fn call(&self, name: &str, body: Bytes) -> Result<String, String> {
        let text = decode(body.into())?;
        match name {
            "state" => {
                let snapshot = self.monitor.lock().await.snapshot(&text).await;
                Ok(to_line(&LiveState { snapshot, load: self.load.report() }))
            }
            "placement" => {
                let monitor = self.monitor.lock_arc().await;
                let placement = spawn_blocking(move || monitor.placement(text.parse().ok()?)).await;
                Ok(to_line(&placement.ok_or("there is no such placement")?))
            }
            "command" => {
                let commands = self.commands.clone();
                let mut reply =
                    spawn_blocking(move || commands.run(text)).await.ok_or("the lab has stopped")?;
                // The reply is coloured if the lab itself runs on a terminal.
                reply.out = anstream::adapter::strip_str(&reply.out).to_string();
                Ok(to_line(&reply))
            }
            "tours" => Ok(to_line(&tour::built_in())),
            "scenario" => self.simulator.run(simulation::scenario, text).await,
            "branch" => self.simulator.run(simulation::branch, text).await,
            "seed" => {
                // A second line names the key to watch.
                let (line, key) = text.split_once('\n').unwrap_or((&text, ""));
                let options = self.commands.parse_seed(line)?;
                let simulate = move |key: &str, progress| simulation::seed(&options, key, progress);
                self.simulator.run(simulate, key.to_owned()).await
            }
            "progress" => Ok(to_line(&self.simulator.simulated_ms())),
            _ => Err(format!("unknown API call {name:?}")),
        }
    }
}
