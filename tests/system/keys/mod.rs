//! Counters, expiry, listings and registers, on real nodes.

mod counters;
mod expiry;
mod listing;
mod registers;
