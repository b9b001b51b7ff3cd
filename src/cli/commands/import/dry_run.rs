//! The output of `starling import --dry-run`.

use serde_json::json;
use starling_bulk::import::{SampleRecord, Summary};
use starling_text::map::{FieldJson, values_text};
use starling_text::{Text, shown, to_line, unix_millis};
use starling_transport::validity::format_utc;

use super::exceptions_text;
use crate::output::{self, Columns};

/// Longer keys and values are abbreviated in the table.
const CELL_CHARS_MAX: usize = 100;

pub(super) fn print(sample: &[SampleRecord], summary: &Summary, as_json: bool) {
    if as_json {
        sample.iter().for_each(|record| output::data_line(&json_line(record)));
        return output::line(&to_line(summary));
    }
    let mut columns = Columns::new(&[">line", "key", "value", "expires"]);
    for SampleRecord { line, key, value, fields, expires } in sample {
        let value = if fields.is_empty() { shown(value, false) } else { values_text(fields, false) };
        let seconds = expires.and_then(unix_millis).and_then(|millis| i64::try_from(millis / 1_000).ok());
        let expires = seconds.map_or("never".to_owned(), format_utc);
        columns.row([line.to_string(), abbreviated(shown(key, false)), abbreviated(value), expires]);
    }
    if !sample.is_empty() {
        output::line(&columns.text());
    }
    let (stored, exceptions) = (summary.records - summary.expired - summary.leases, exceptions_text(summary));
    let plural = if stored == 1 { "" } else { "s" };
    output::line(&format!("dry run: {stored} record{plural} would be imported{exceptions}"));
}

/// A record in the format of `starling export`, with its line number.
fn json_line(SampleRecord { line, key, value, fields, expires }: &SampleRecord) -> String {
    let mut object =
        json!({ "line": line, "key": Text::of(key, false), "expires_at_ms": expires.and_then(unix_millis) });
    match FieldJson::list(fields, false) {
        Some(fields) => object["fields"] = json!(fields),
        None => object["value"] = json!(Text::of(value, false)),
    }
    to_line(&object)
}

fn abbreviated(text: String) -> String {
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
