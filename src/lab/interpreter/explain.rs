//! The output of `explain` at the lab's prompt, with version vectors as the web page writes them.

use bytes::Bytes;
use futures_lite::future::block_on;
use starling_client::{Name, Problem};
use starling_core::causality::{Dot, Record, Sibling};
use starling_core::wire::client::Explanation;
use starling_scenario::clients::content_of;
use starling_scenario::explain::read_replicas;
use starling_scenario::snapshot::{DotNames, Verdict};
use starling_text::{abridged, shown};

use super::Interpreter;
use super::frontend::{Observed, Operated, View};
use crate::control::ControlRequest;

impl Interpreter {
    pub(super) fn explain(&mut self, key: &Bytes, request: &ControlRequest) -> Result<Operated, String> {
        self.learn_actors(&self.lab.record().names());
        let mut replicas = self.lab.holders_of(key)?;
        replicas.sort_by_key(|replica| (replica.name.len(), replica.name.clone()));
        let Explanation { slot, replicas: views, .. } =
            block_on(read_replicas(key, &replicas, |name| self.lab.client(name)));
        let records = || views.iter().flat_map(|view| view.record.iter().flatten());
        for dot in records().flat_map(|record| record.context().iter()) {
            self.journal.dots().learn_write(key, dot);
        }
        let (mut parts, mut held) =
            (vec![format!("{}: slot {slot}", shown(key, request.base64))], Vec::new());
        for (replica, view) in replicas.into_iter().zip(&views) {
            let copy = describe(key, &view.record, &self.journal.dots(), request.base64);
            parts.push(format!("{} {copy}", replica.name));
            held.extend(view.record.iter().map(|record| (replica.name.clone(), content_of(record.as_ref()))));
        }
        if records().any(Record::is_tombstone)
            && let Ok(client) = self.client()
            && let Some(status) = block_on(client.explain(key)).ok().and_then(|explained| explained.reaping)
        {
            parts.push(self.frontend.render(View::GcStatus(status, client), request)?);
        }
        let out = parts.join(if request.is_interactive { "\n  " } else { "; " });
        let (line, verdict, observed) = (parts.join("; "), Verdict::Ok, Observed::Held(held));
        Ok(Operated { out, line, verdict, observed, context: None, dot: None, only_replica: None })
    }

    /// A node gets a new actor at each start, so call this before stopping one.
    pub(super) fn learn_actors(&mut self, nodes: &[String]) {
        let down = self.lab.down();
        for node in nodes.iter().filter(|node| !down.contains(node)) {
            if let (Ok(client), Ok(name)) = (self.lab.client(node), Name::new(node))
                && let Ok(local) = block_on(client.local_record(&name, b"any key"))
            {
                self.journal.dots().learn_actor(local.actor, node);
            }
        }
    }
}

fn describe(key: &[u8], record: &Result<Option<Record>, Problem>, names: &DotNames, base64: bool) -> String {
    let record = match record {
        Ok(Some(record)) => record,
        Ok(None) => return "holds nothing".to_owned(),
        Err(problem) => return format!("is unknown: {}", problem.message),
    };
    let dot = |dot: Dot| names.text(key, dot);
    let sibling = |sibling: &Sibling| match &sibling.value {
        Some(value) => format!("{} ({})", shown(&abridged(value), base64), dot(sibling.dot)),
        None => format!("a deletion ({})", dot(sibling.dot)),
    };
    let siblings = Vec::from_iter(record.siblings().iter().map(sibling));
    let held = match (record.is_map(), siblings.is_empty()) {
        (true, _) => format!("the map [{}]", siblings.join(", ")),
        (false, true) => "no value".to_owned(),
        (false, false) => siblings.join(" | "),
    };
    format!("holds {held}, version vector {}", names.vector_text(key, record.context()))
}
