//! The API behind the page. Every call is a POST with a text body and a JSON response. The API is internal
//! and changes with the page.

use std::sync::Arc;

use async_std::sync::Mutex;
use async_std::task::spawn_blocking;
use bytes::Bytes;
use serde::Serialize;
use starling_scenario::decode;
use starling_text::to_line;

use super::SeedParser;
use super::simulator::Simulator;
use crate::events::Queue;
use crate::load::{Load, LoadReport};
use crate::monitor::{Monitor, Observation};

/// The parts of the lab that the page uses.
pub(super) struct Api {
    monitor: Arc<Mutex<Monitor>>,
    load: Load,
    queue: Queue,
    parse_seed: SeedParser,
    simulator: Simulator,
}

#[derive(Serialize)]
struct LiveState {
    #[serde(flatten)]
    observation: Observation,
    load: LoadReport,
}

impl Api {
    pub(super) fn new(monitor: Monitor, load: Load, queue: Queue, parse_seed: SeedParser) -> Api {
        Api { monitor: Arc::new(Mutex::new(monitor)), load, queue, parse_seed, simulator: Simulator::new() }
    }

    /// Handles one API call.
    pub(super) async fn call(&self, name: &str, body: Bytes) -> Result<String, String> {
        let text = decode(body.into())?;
        match name {
            "state" | "state+gossip" => {
                let observation = self.monitor.lock().await.observe(&text, name != "state").await;
                Ok(to_line(&LiveState { observation, load: self.load.report() }))
            }
            "placement" => {
                let monitor = self.monitor.lock_arc().await;
                let placement = spawn_blocking(move || monitor.placement(text.parse().ok()?)).await;
                Ok(to_line(&placement.ok_or("there is no such placement")?))
            }
            "command" => {
                let queue = self.queue.clone();
                let mut reply =
                    spawn_blocking(move || queue.run_for_page(text)).await.ok_or("the lab has stopped")?;
                // The reply is coloured if the lab itself runs on a terminal.
                reply.out = anstream::adapter::strip_str(&reply.out).to_string();
                Ok(to_line(&reply))
            }
            _ => {
                let (name, parse_seed) = (name.to_owned(), self.parse_seed);
                self.simulator
                    .run(move |is_cancelled| starling_course::call(&name, &text, parse_seed, is_cancelled))
                    .await
            }
        }
    }
}
