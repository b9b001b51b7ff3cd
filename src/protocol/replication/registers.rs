//! Registers: keys with conditional writes (compare-and-set, CAS), whose states Paxos chooses. Start with [`cas`].
//!
//! | module | job |
//! | --- | --- |
//! | `write`, `get` | take a request through the stages below |
//! | `turns`, `reservation` | queue the writes to one key |
//! | `precheck` | refuses a write without a ballot, where it can |
//! | `cas` | proposes, decides and answers |
//! | `steps` | the same stages for a transaction's locks, commit and releases |
//! | `proposer`, `fast_ballot`, `rereads` | Paxos |
//! | `stage` | the input and the results of all stages |

mod cas;
mod fast_ballot;
pub(super) mod get;
mod precheck;
mod proposer;
mod rereads;
pub(super) mod reservation;
mod stage;
mod steps;
pub(super) mod turns;
pub(super) mod write;
