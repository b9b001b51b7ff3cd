//! Reads commands for the shell and the lab, from a terminal or a pipe.

pub(crate) mod completion;
pub(crate) mod editor;
pub(crate) mod lines;
pub(crate) mod terminal;
