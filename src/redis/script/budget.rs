//! The work that one run of a script may do.
//!
//! Work is counted in steps, so that the limit does not depend on the machine or its load. The clock is a
//! backstop for single instructions that are slow, such as comparing two huge strings.

use std::cell::Cell;
use std::time::Instant;

use crate::limits::{ELEMENT_BYTES, SCRIPT_STEPS_MAX, SCRIPT_TIME_MAX};

/// How many steps pass between two looks at the clock.
pub(super) const CHECK_INTERVAL: usize = 20;
const BYTES_PER_STEP: usize = 8;

pub(super) struct Budget {
    steps: Cell<usize>,
    started: Instant,
    /// The limit that was exceeded. It stays set, so catching the error does not let a script continue.
    exceeded: Cell<Option<&'static str>>,
}

impl Budget {
    pub(super) fn new() -> Budget {
        Budget { steps: Cell::new(0), started: Instant::now(), exceeded: Cell::new(None) }
    }

    pub(super) fn charge(&self, steps: usize) -> mlua::Result<()> {
        let total = self.steps.get() + steps;
        let is_check_due = self.steps.replace(total) / CHECK_INTERVAL != total / CHECK_INTERVAL;
        if total > SCRIPT_STEPS_MAX {
            self.exceed("step");
        } else if is_check_due && self.started.elapsed() > SCRIPT_TIME_MAX {
            self.exceed("time");
        }
        self.check()
    }

    /// Charges for copying one value. This also bounds the memory that a script uses outside the Lua heap.
    pub(super) fn charge_bytes(&self, bytes: usize) -> mlua::Result<()> {
        self.charge((ELEMENT_BYTES + bytes) / BYTES_PER_STEP)
    }

    pub(super) fn exceed(&self, limit: &'static str) {
        self.exceeded.set(self.exceeded.get().or(Some(limit)));
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        match self.exceeded.get() {
            Some(limit) => Err(mlua::Error::runtime(format!("it exceeded the {limit} limit"))),
            None => Ok(()),
        }
    }
}
