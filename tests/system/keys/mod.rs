//! Counters, expiry, leases, listings and registers, on real nodes.

mod counters;
mod expiry;
mod leases;
mod listing;
mod registers;
