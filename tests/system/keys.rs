//! `set`, counters, maps, TTLs, leases, listings, conditional writes and transactions on real nodes.

mod atomic;
mod counters;
mod expiry;
mod leases;
mod listing;
mod maps;
mod pins;
mod refusals;
mod registers;
mod set;
mod transactions;
