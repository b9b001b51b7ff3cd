//! A simulation, in four layers. Each is a folder, and imports only the layers below it.
//!
//! ```text
//!  drivers     run (a seed), scenario (a script)     advance the World, and check the state that it reaches
//!  event_loop  World                                 passes inputs to the nodes, and routes their outputs
//!  parts       Clients, Connections, Nemesis, ...    own their state, and act on the Cluster
//!  cluster     Hosts, Network, EventQueue, Checkers  the simulated hardware, virtual time and the trace
//! ```

mod cluster;
mod drivers;
mod event_loop;
mod parts;
#[cfg(test)]
mod tests;

#[cfg(feature = "test-support")]
pub(super) use self::drivers::healthy_cluster;
pub(super) use self::drivers::run::{record, run};
pub(super) use self::drivers::{scale, scenario};
pub(super) use self::parts::recorder;
