//! Scenarios: readable scripts of faults, client requests and expected results, which run on the simulator or
//! on real processes.
//!
//! ```text
//!                      ┌── ScenarioTarget: simulated cluster, in virtual time
//! text ─▶ Scenario ─▶ run
//!                      └── ScenarioTarget: lab with real processes, in real time
//!              │
//!              ├──▶ report        time, step, answer and expectations, line by line
//!              └──▶ History ──▶ invariants::check
//! ```
//!
//! * [`script`] holds a parsed scenario, and [`parse`] is the parser.
//! * [`command`] defines the commands shared with the lab's prompt, and [`link_faults`] tracks the network
//!   faults that they inject. [`zones`] places the nodes at sites.
//! * [`expectation`] compares the result of a step with the expected one.
//! * [`run`] runs the steps on a [`target::ScenarioTarget`], using [`clients`] to send requests and
//!   [`report_text`] to format the report.
//! * [`requests`] runs each request with the client library, and `stop` stops a transaction's client halfway.
//! * [`explain`] reads a key from each of its replicas, for scenarios and for the lab's prompt.
//! * [`snapshot`] describes the cluster after a step, for the web page.
//!
//! The language is described in `docs/lab/scenarios.md`.

pub mod clients;
pub mod command;
mod encoding;
pub mod expectation;
pub mod explain;
pub mod link_faults;
pub mod parse;
pub mod report_text;
pub mod requests;
pub mod run;
pub mod script;
pub mod snapshot;
mod stop;
pub mod target;
pub mod zones;

pub use encoding::decode;
pub use parse::ScenarioError;
pub use run::{Outcome, run_on};
pub use script::Scenario;
pub use target::{ScenarioTarget, TargetKind};
