//! Splits lists to fit in gossip messages.

use serde::Serialize;
use starling_core::codec;
use starling_core::wire::gossip::GOSSIP_LOAD_MAX;

/// The longest prefix of `items` that fits in one message. Empty if the first item is too large.
pub(super) fn first_fitting<T: Serialize>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut free_bytes = GOSSIP_LOAD_MAX;
    let fits = |item: &T| {
        let size = codec::encode(item).len();
        let fits = size <= free_bytes;
        free_bytes = free_bytes.saturating_sub(size);
        fits
    };
    items.into_iter().take_while(fits).collect()
}

/// Splits `items` into messages. An oversized item gets a message of its own.
pub(super) fn split<T: Serialize>(items: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
    let mut messages: Vec<Vec<T>> = Vec::new();
    let mut free_bytes = 0;
    for item in items {
        let size = codec::encode(&item).len();
        match messages.last_mut() {
            Some(last) if size <= free_bytes => last.push(item),
            _ => {
                messages.push(vec![item]);
                free_bytes = GOSSIP_LOAD_MAX;
            }
        }
        free_bytes = free_bytes.saturating_sub(size);
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_keeps_all_items_and_respects_the_size_limit() {
        let items: Vec<String> = (0..100).map(|n| "x".repeat(n * 3)).collect();
        let cut = split(items.clone());
        assert_eq!(cut.concat(), items);
        let load =
            |message: &Vec<String>| message.iter().map(|item| codec::encode(item).len()).sum::<usize>();
        assert!(cut.iter().all(|message| load(message) <= GOSSIP_LOAD_MAX));
        assert_eq!(first_fitting(items.clone()), cut[0]);
    }
}
