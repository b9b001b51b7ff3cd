//! The lab's `redis` command. Its gateway runs inside the lab's own process, so node faults do not stop it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use starling_redis::Pipelines;

use super::frontend::Frontend;
use crate::cluster::Lab;

/// One gateway for each pipeline mode, started on demand.
pub(super) struct Gateways {
    default: Pipelines,
    urls: BTreeMap<Pipelines, String>,
}

impl Gateways {
    pub(super) fn new(default: Pipelines) -> Gateways {
        Gateways { default, urls: BTreeMap::new() }
    }

    /// A shell variable assignment for a gateway's URL, and an example.
    pub(super) fn describe(
        &mut self,
        lab: &Lab,
        frontend: &dyn Frontend,
        mode: Option<&str>,
    ) -> Result<[String; 2], String> {
        let pipelines = mode.map_or(Ok(self.default), str::parse)?;
        let url = match self.urls.entry(pipelines) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(frontend.start_gateway(lab, pipelines)?),
        };
        Ok([format!("REDIS_URL={url}"), r#"# redis-cli -u "$REDIS_URL" set fruit apple"#.to_owned()])
    }
}
