//! One module per command. `scenario` serves both `sim --scenario` and `lab --scenario`.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod completions;
pub(crate) mod delete;
pub(crate) mod expire;
pub(crate) mod explain;
pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod import;
pub(crate) mod increment;
pub(crate) mod lab;
pub(crate) mod lease;
pub(crate) mod list;
pub(crate) mod members;
pub(crate) mod node;
pub(crate) mod put;
pub(crate) mod restore;
pub(crate) mod ring;
mod scenario;
pub(crate) mod set;
pub(crate) mod shell;
pub(crate) mod sim;
pub(crate) mod soak;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod watch;
