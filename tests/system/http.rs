//! The HTTP API of real nodes, with third-party clients and a reverse proxy.
#![allow(clippy::disallowed_types, reason = "these tests do not depend on the order of a map")]

mod api;
mod connections;
pub(crate) mod foreign_clients;
mod idempotency;
mod pressure;
mod proxy;
