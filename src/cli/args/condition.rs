//! The conditional-write flags of `starling put` and `starling delete`.

use starling_core::causality::Condition;
use starling_text::{self as text, parse_version};

use crate::failure::Failure;

/// The precondition of a write.
#[derive(Debug, clap::Args)]
#[group(id = "condition", multiple = false, conflicts_with_all = ["context", "sloppy", "w"])]
pub(crate) struct ConditionArgs {
    /// Write only if the key's current value is OLD
    #[arg(long, value_name = "OLD")]
    if_value: Option<String>,
    /// Write only if the key's current version is NUMBER, as shown by `get --json`
    #[arg(long, value_name = "NUMBER", value_parser = parse_version)]
    if_version: Option<u64>,
}

impl ConditionArgs {
    pub(crate) fn condition(&self, base64: bool) -> Result<Option<Condition>, Failure> {
        let value = self.if_value.as_ref().map(|value| text::parse_bytes(value, base64)).transpose();
        let value = value.map_err(Failure::Usage)?.map(Condition::Value);
        Ok(value.or(self.if_version.map(Condition::Version)))
    }
}
