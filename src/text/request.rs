//! The request parser of `starling shell`, the lab's prompt and scenarios.
//!
//! ```text
//! put cart apple w=one via=n1          a verb, its key and value, and then options
//! put cart apple --w one via n1        the same
//! {"op":"put","key":"cart","value":"apple","w":"one","via":"n1"}
//! ```
//!
//! [`verbs`](crate::verbs) lists the verbs and their options.

mod json;
mod last_context;
mod operation;
mod parser;

pub use self::last_context::ShownContexts;
pub use self::operation::{Action, ContextSource, LAST_CONTEXT, Operation, Options, ScenarioOptions};
pub use self::parser::{
    ParseError, parse_scenario_step, reads_file, refuse_options_as_arguments, with_full_path,
};
use crate::words;

impl Operation {
    /// Parses a line as JSON if it starts with `{`, and as words otherwise. With `base64`, keys and values
    /// given as words are decoded from base64.
    pub fn parse_line(line: &str, base64: bool) -> Result<Operation, String> {
        if line.trim_start().starts_with('{') {
            return Operation::parse_json(line);
        }
        Operation::parse_words(&words::split(line)?, base64)
    }
}

#[cfg(test)]
mod tests;
