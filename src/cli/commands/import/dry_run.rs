//! The output of `starling import --dry-run`.

use serde_json::json;
use starling_bulk::import::{KeyValue, Summary};
use starling_text::map::{FieldJson, values_text};
use starling_text::{Text, shown, to_line, unix_millis};
use starling_transport::validity::format_utc;

use super::exceptions_text;
use crate::output::{self, Columns};

/// Longer keys and values are abbreviated in the table.
const CELL_CHARS_MAX: usize = 100;

pub(super) fn print(sample: &[(u64, KeyValue)], summary: &Summary, as_json: bool) {
    if as_json {
        sample.iter().for_each(|record| output::data_line(&json_line(record)));
        return output::line(&to_line(summary));
    }
    let mut columns = Columns::new(&[">line", "key", "value", "expires"]);
    for (line, KeyValue { key, value, items, expires }) in sample {
        let value = if items.is_empty() { shown(value, false) } else { values_text(items, false) };
        let first_of_items = items.iter().filter_map(|item| Some(item.expires?.0)).min();
        let millis = expires.and_then(unix_millis).or(first_of_items);
        let seconds = millis.and_then(|millis| i64::try_from(millis / 1_000).ok());
        let expires = seconds.map_or("never".to_owned(), format_utc);
        columns.row([line.to_string(), abbreviated(shown(key, false)), abbreviated(value), expires]);
    }
    if !sample.is_empty() {
        output::line(&columns.text());
    }
    let (stored, exceptions) = (summary.records - summary.expired, exceptions_text(summary));
    let plural = if stored == 1 { "" } else { "s" };
    output::line(&format!("dry run: {stored} record{plural} would be imported{exceptions}"));
}

/// A record in the format of `starling export`, with its line number.
fn json_line((line, KeyValue { key, value, items, expires }): &(u64, KeyValue)) -> String {
    let mut object =
        json!({ "line": line, "key": Text::of(key, false), "expires_at_ms": expires.and_then(unix_millis) });
    match FieldJson::list(items, false) {
        Some(fields) => object["fields"] = json!(fields),
        None if items.is_empty() => object["value"] = json!(Text::of(value, false)),
        None => {
            object["values"] = items.iter().map(|item| json!(Text::of(&item.value, false))).collect();
            object["expires_at_ms"] = items.iter().map(|item| item.expires.map(|at| at.0)).collect();
        }
    }
    to_line(&object)
}

fn abbreviated(text: String) -> String {
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
