//! Keeps a write from taking effect twice when it is retried or its message is duplicated.

pub(super) mod receiver;
