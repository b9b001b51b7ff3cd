//! Supervision of a user's command (the job), for `starling lease` and `starling lab --exec`.

pub(crate) mod processes;
pub(crate) mod signals;
