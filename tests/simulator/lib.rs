//! The tests in virtual time that are too slow for an unoptimised build: whole clusters in the simulator, and
//! single parts of the protocol on their own simulated networks.
#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "the campaign reports how long it took")]

mod antientropy;
mod campaign;
mod large_reads;
mod load;
mod membership;
mod peers;
mod reports;
mod ring_agreement;

mod scenarios;
mod shrink;
mod transactions;

/// The same allocator as the binary, which makes the simulator faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
