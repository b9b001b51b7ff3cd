//! Decides whether this node coordinates a request, forwards it to a replica, or refuses it.

pub(super) mod admission;
pub(super) mod dispatch;
pub(super) mod forward;
