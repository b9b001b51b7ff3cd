//! Warns about data that an import ignores, or stores in a way that the user may not expect. Each kind of
//! warning is given once, for the first line that it applies to.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use super::layout::Layout;
use super::other_tools;
use super::parse::{EXPIRY, KeyValue, without_padding};

/// The maximum number of ignored fields to report by name. A file may use different names in every record.
const FIELDS_MAX: usize = 50;

/// Expiry times before this moment in 1973 get a warning, because that is where a timestamp in seconds lands
/// when it is read as milliseconds.
const PLAUSIBLE_EXPIRY_MIN: Duration = Duration::from_secs(100_000_000);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Quotes,
    Tabs,
    TrailingTabs,
    KeyPadding,
    ValuePadding,
    Heading,
    EarlyExpiry,
    OtherTool,
}

#[derive(Default)]
pub(super) struct Warnings {
    given: BTreeSet<Kind>,
    fields: BTreeSet<String>,
    /// The warnings that have not been printed yet.
    pub(super) pending: Vec<String>,
}

impl Warnings {
    /// Checks a record that will be stored. With `is_base64`, the bytes are assumed to be intentional.
    pub(super) fn check(&mut self, line: u64, record: &KeyValue, layout: &Layout, is_base64: bool) {
        let KeyValue { key, value, expires, .. } = record;
        let mut warn = |kind, applies: bool, text: &str| {
            if applies && self.given.insert(kind) {
                self.pending.push(format!("line {line}: {text}"));
            }
        };
        warn(
            Kind::EarlyExpiry,
            expires.is_some_and(|at| at < SystemTime::UNIX_EPOCH + PLAUSIBLE_EXPIRY_MIN),
            "expires_at_ms is in the early 1970s, so records like this one are skipped as expired; it counts milliseconds \
             since 1970, not seconds or a duration",
        );
        let is_json = layout.is_json();
        if is_base64 && !is_json {
            return;
        }
        let keeps_quotes = !is_json && !matches!(layout, Layout::Table(table) if table.quoted);
        warn(
            Kind::Quotes,
            keeps_quotes && (is_quoted(key) || is_quoted(value)),
            "quotes around keys and values are stored as part of them; if a spreadsheet wrote the file, import it with \
             --format csv",
        );
        warn(
            Kind::Tabs,
            *layout == Layout::Pairs && value.contains(&b'\t'),
            "everything after the first tab is stored as the value, including further tabs; if the file has more than two \
             columns, choose two with --columns",
        );
        for (kind, name, text) in
            [(Kind::KeyPadding, "keys", &key[..]), (Kind::ValuePadding, "values", value)]
        {
            // Do not warn about a final newline, which is normal if the value is a whole text file.
            let text = if kind == Kind::ValuePadding { without_newline(text) } else { text };
            if without_padding(text).len() < text.len() {
                warn(
                    kind,
                    true,
                    &format!("white space around {name} is stored as part of them; --trim removes it"),
                );
            }
        }
        warn(
            Kind::Heading,
            !is_json && key.eq_ignore_ascii_case(b"key") && value.eq_ignore_ascii_case(b"value"),
            "this looks like a repeated header, but is stored as a record",
        );
        self.other_tool(line, other_tools::of_value(value));
    }

    /// Gives a warning from [`other_tools`], if there is one.
    pub(super) fn other_tool(&mut self, line: u64, warning: Option<&str>) {
        if let Some(warning) = warning.filter(|_| self.given.insert(Kind::OtherTool)) {
            self.pending.push(format!("line {line}: {warning}"));
        }
    }

    pub(super) fn drop_trailing_tabs(&mut self, line: u64) {
        if self.given.insert(Kind::TrailingTabs) {
            self.pending
                .push(format!("line {line}: tabs at the end of a line are dropped; --format tsv keeps them"));
        }
    }

    /// Checks a CSV cell before it is trimmed.
    pub(super) fn check_cell(&mut self, line: u64, cell: &[u8]) {
        if !cell.starts_with(b"\"") && is_quoted(without_padding(cell)) && self.given.insert(Kind::Quotes) {
            self.pending.push(format!(
                "line {line}: quotes that follow white space are stored as part of the cell; remove the space before them"
            ));
        }
    }

    /// Reports a JSON field that is not imported. `value` is the record's.
    pub(super) fn ignore_field(&mut self, line: u64, name: &str, value: &[u8]) {
        if !self.given.contains(&Kind::OtherTool) {
            self.other_tool(line, other_tools::of_field(name, value));
        }
        if self.fields.len() > FIELDS_MAX || self.fields.contains(name) {
            return;
        }
        self.fields.insert(name.to_owned());
        self.pending.push(if self.fields.len() > FIELDS_MAX {
            format!("line {line}: further ignored fields are not listed")
        } else {
            format!("line {line}: the field {name:?} is ignored{}", expiry_hint(name))
        });
    }
}

/// Advice for an ignored column or field whose name suggests an expiry.
pub(super) fn expiry_hint(name: &str) -> String {
    let name = name.to_lowercase();
    if name.contains("expir") || name.contains("ttl") {
        format!("; only {EXPIRY}, in milliseconds since 1970, makes a value expire")
    } else {
        String::new()
    }
}

/// Whether a text looks like a quoted cell, or like the first line of one.
fn is_quoted(text: &[u8]) -> bool {
    text.strip_prefix(b"\"").is_some_and(|rest| rest.ends_with(b"\"") || !rest.contains(&b'"'))
}

fn without_newline(text: &[u8]) -> &[u8] {
    text.strip_suffix(b"\r\n").or(text.strip_suffix(b"\n")).unwrap_or(text)
}
