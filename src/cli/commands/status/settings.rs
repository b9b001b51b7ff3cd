//! Compares the settings of the nodes.

use std::collections::BTreeMap;

use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::Client;

use crate::cluster::status::Answers;

/// Settings that differ between nodes, need a restart, or failed to reload.
#[derive(Debug, Default, Serialize)]
pub(super) struct SettingsReport {
    /// For each setting that differs, a map from each value to the nodes that have it.
    settings_differing: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    /// Changed settings that need a restart, by node.
    settings_pending_restart: BTreeMap<String, Vec<String>>,
    /// Errors from reloading files, by node.
    reload_errors: BTreeMap<String, Vec<String>>,
}

impl SettingsReport {
    /// Queries the nodes that returned a status.
    pub(super) fn ask(client: &Client, answers: &Answers) -> SettingsReport {
        let names = || answers.iter().filter(|(_, answer)| answer.is_ok()).map(|(name, _)| name);
        let replies = block_on(client.batch(names().map(|name| client.settings(name))));
        let mut report = SettingsReport::default();
        for (node, settings) in
            names().zip(replies).filter_map(|(node, reply)| Some((node.to_string(), reply.ok()?)))
        {
            for (setting, value) in settings.values {
                report
                    .settings_differing
                    .entry(setting)
                    .or_default()
                    .entry(value)
                    .or_default()
                    .push(node.clone());
            }
            report.settings_pending_restart.insert(node.clone(), settings.pending_restart);
            report.reload_errors.insert(node, settings.reload_errors);
        }
        report.settings_differing.retain(|_, values| values.len() > 1);
        report.settings_pending_restart.retain(|_, settings| !settings.is_empty());
        report.reload_errors.retain(|_, errors| !errors.is_empty());
        report
    }

    /// The nodes that have rejected a changed file. They would fail to restart with that file.
    pub(super) fn nodes_with_reload_errors(&self) -> impl Iterator<Item = &str> {
        self.reload_errors.keys().map(String::as_str)
    }

    /// Formats the report as text. Empty if there is nothing to report.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (setting, values) in &self.settings_differing {
            let values = values.iter().map(|(value, nodes)| format!("{value} on {}", nodes.join(", ")));
            lines.push(format!("settings: {setting} is {}", Vec::from_iter(values).join("; ")));
        }
        for (node, settings) in &self.settings_pending_restart {
            lines.push(format!("settings: {node} needs a restart for {}", settings.join(", ")));
        }
        for (node, errors) in &self.reload_errors {
            lines.extend(
                errors.iter().map(|error| {
                    format!("settings: {node} is ignoring a changed file: {}", error.trim_end())
                }),
            );
        }
        lines
    }
}
