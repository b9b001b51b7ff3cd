//! Formats the nodes for the lab's `status` command, as a table or as JSON lines.

use serde::Serialize;
use starling_core::wire::count::Count;
use starling_lab::cluster::NodeReport;
use starling_lab::process::State;
use starling_scenario::zones::Zones;
use starling_text::to_line;

use crate::cluster::status;
use crate::output::{Columns, coloured, duration_text};

#[derive(Serialize)]
struct NodeJson {
    node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    address: String,
    process: &'static str,
    pid: Option<u32>,
    serving: bool,
    slots_owned: Option<u32>,
    keys: Option<u64>,
    faults: Vec<String>,
    /// The same for every node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    client_faults: Vec<String>,
    note: Option<String>,
}

pub(super) fn reports_table(reports: &[NodeReport]) -> String {
    let mut columns = Columns::new(&[
        "node", "process", "state", ">up", ">slots", ">records", ">memory", ">cpu", "address", "faults",
    ]);
    for report in reports {
        let (process, pid) = process_of(&report.state);
        let process = pid.map_or_else(|| process.to_owned(), |pid| format!("{process} {pid}"));
        let serving = report.status.as_ref().is_ok_and(|status| status.why_not_serving().is_none());
        let state = note_of(report).unwrap_or_else(|| "serving".to_owned());
        let status = report.status.as_ref().ok();
        let number = |number: Option<String>| number.unwrap_or_default().into();
        let counted = |count| status.and_then(|status| status.count(count));
        columns.row([
            report.name.as_str().into(),
            process.into(),
            coloured(state, serving),
            number(status.map(|status| duration_text(status.uptime_ms))),
            number(status.map(|status| status.slots_owned.to_string())),
            number(counted(Count::Keys).map(|keys| keys.to_string())),
            number(counted(Count::MemoryBytes).map(|bytes| format!("{} MiB", bytes >> 20))),
            number(counted(Count::CpuMicros).map(|micros| duration_text(micros / 1_000))),
            report.address.to_string().into(),
            report.faults.join("; ").into(),
        ]);
    }
    columns.text()
}

pub(super) fn reports_json(reports: Vec<NodeReport>, zones: &Zones, client_faults: &[String]) -> String {
    let lines = reports.into_iter().map(|report| {
        let (process, pid) = process_of(&report.state);
        let note = note_of(&report);
        let status = report.status.ok();
        to_line(&NodeJson {
            zone: zones.of(&report.name).map(ToString::to_string),
            node: report.name,
            address: report.address.to_string(),
            process,
            pid,
            serving: status.as_ref().is_some_and(|status| status.why_not_serving().is_none()),
            slots_owned: status.as_ref().map(|status| status.slots_owned),
            keys: status.as_ref().and_then(|status| status.count(Count::Keys)),
            faults: report.faults,
            client_faults: client_faults.to_vec(),
            note,
        })
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn process_of(state: &State) -> (&'static str, Option<u32>) {
    match state {
        State::Running { pid } => ("running", Some(*pid)),
        State::Paused { pid } => ("paused", Some(*pid)),
        State::Down(_) => ("down", None),
        State::Failed(_) => ("failed", None),
        State::Left => ("left", None),
    }
}

/// Why a node is not serving, or is rejecting writes.
fn note_of(report: &NodeReport) -> Option<String> {
    match &report.status {
        Ok(status) => status.why_not_serving().map(str::to_owned).or_else(|| status::disk_full_note(status)),
        Err(why) => Some(why.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_says_why_a_node_is_down() {
        let report = NodeReport {
            name: "n2".to_owned(),
            address: ([127, 0, 0, 1], 7_000).into(),
            state: State::Down("killed".to_owned()),
            status: Err("killed".to_owned()),
            faults: vec!["cut > n1".to_owned()],
        };
        assert!(reports_table(std::slice::from_ref(&report)).contains("killed"));
        assert_eq!(
            reports_json(vec![report], &Zones::default(), &[]),
            r#"{"node":"n2","address":"127.0.0.1:7000","process":"down","pid":null,"serving":false,"slots_owned":null,"keys":null,"faults":["cut > n1"],"note":"killed"}"#
        );
    }
}
