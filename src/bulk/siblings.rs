//! Stores all of a key's values, for restore and import: one value, several siblings, or a map.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use starling_client::{Client, Code, Problem, Put, Reading, Reason};
use starling_core::causality::Item;
use starling_core::config::Limits;

/// Whether the key holds exactly these values. The order of siblings depends on their coordinators' clocks, and
/// is ignored.
pub(crate) fn is_stored(reading: &Reading, items: &[Item]) -> bool {
    BTreeSet::from_iter(&reading.items()) == BTreeSet::from_iter(items)
}

/// Replaces what `reading` returned with `items`, which are ordered oldest first. `options` is applied to each write.
///
/// Several values are loaded like a map instead of being put one by one. That keeps their order, usually takes one
/// write, and is exempt from `siblings_max`, which a key exceeds when the sides of a partition merge.
pub(crate) async fn store(
    client: &Client,
    reading: &Reading,
    items: &[Item],
    options: impl Fn(Put) -> Put,
) -> Result<(), Problem> {
    let writes = match items {
        [Item { field: None, value, expires }] if !reading.is_map() => {
            let put = client.put_with(reading.context(), value.clone());
            vec![match expires {
                Some(at) => put.expires_at(SystemTime::UNIX_EPOCH + Duration::from_millis(at.0)),
                None => put,
            }]
        }
        _ => client.replace_with_items(reading.context(), items),
    };
    // The nodes would notice only after the first write has replaced the key's values.
    let bytes = items.iter().map(Item::size).sum::<usize>() as u64;
    if writes.len() > 1 && bytes > Limits::RECORD_BYTES_MAX_CEILING {
        let message = format!(
            "its values have {bytes} bytes in all, more than record_bytes_max, so none was stored; merge the values \
             from the file, and set the key"
        );
        return Err(Problem::new(Code::RecordTooLarge, message));
    }
    for (done, put) in writes.into_iter().enumerate() {
        write(options(put)).await.map_err(|problem| match done {
            0 => problem,
            _ => Problem::new(
                problem.code,
                format!("only some of its values were stored: {}", problem.message),
            ),
        })?;
    }
    Ok(())
}

/// Runs a write, and explains the refusals of a register (a CAS key).
pub(crate) async fn write(put: Put) -> Result<(), Problem> {
    let message = match put.even_a_counter().decide().await {
        Ok(decided) if decided.is_done() => return Ok(()),
        Ok(_) => "the key uses conditional writes, and another client is writing it; try again",
        Err(error) if error.problem().is(&Reason::KeyIsARegister) => {
            "the key uses conditional writes, so it cannot hold a map or concurrent values; delete it, and try \
             again after about a minute"
        }
        Err(error) => return Err(error.problem().clone()),
    };
    Err(Problem::new(Code::BadRequest, message))
}
