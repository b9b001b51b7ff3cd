//! Listings that fetch their pages by themselves.

use futures_lite::stream;

use super::*;

/// A node with one key for each byte of `keys`. It refuses to read `e` and to list `x`, and `b` is deleted before it is read.
fn listing(keys: &'static [u8]) -> (Cluster, Client) {
    let cluster = Cluster::start(1, move |_, frame| {
        Reaction::Answer(match &frame.request {
            Request::Range(RangeRequest::ListKeys(ask)) => {
                let mut keys =
                    Vec::from_iter(keys.chunks(1).map(Bytes::from).filter(|key| ask.range.contains(key)));
                if ask.range.reverse {
                    keys.reverse();
                }
                let through =
                    keys.get(ask.keys_max as usize).and(keys.get(ask.keys_max as usize - 1)).cloned();
                keys.truncate(ask.keys_max as usize);
                match keys.iter().any(|key| key == "x") {
                    true => refused(Code::Forbidden, "no"),
                    false => Answer::Keys(ListedKeys { keys, through, ..ListedKeys::default() }),
                }
            }
            Request::Key(KeyRequest::Read(read)) if read.key == "b" => found(&[]),
            Request::Key(KeyRequest::Read(read)) if read.key == "e" => refused(Code::Forbidden, "no"),
            _ => value("v"),
        })
    });
    let client = block_on(Client::connect(cluster.options())).unwrap();
    (cluster, client)
}

/// Joins the keys, with `!` for an error.
fn joined(keys: impl Iterator<Item = Result<Bytes, ReadError>>) -> String {
    keys.map(|key| key.map_or('!', |key| key[0].into())).collect()
}

#[test]
fn stream_of_keys_fetches_a_page_when_it_needs_one_and_ends_after_an_error() {
    let (cluster, client) = listing(b"abcdefxy");
    let list = || client.list("").limit(2);
    assert_eq!(joined(stream::block_on(list().keys()).take(3)), "abc");
    assert_eq!(cluster.seen().len(), 2);
    assert_eq!(joined(stream::block_on(list().after("a").to("g").keys())), "bcdef");
    assert_eq!(joined(stream::block_on(list().after("f").reverse().keys())), "edcba");
    assert_eq!(joined(stream::block_on(list().keys())), "abcdef!");
}

#[test]
fn stream_of_values_skips_deleted_keys_and_ends_after_an_error() {
    let (_cluster, client) = listing(b"abcdefg");
    let key = |reading: Result<starling::client::Reading, _>| reading.map(|reading| reading.key().clone());
    assert_eq!(joined(stream::block_on(client.list("").limit(2).values()).map(key)), "acd!");
    let filtered = client.list("").limit(2).values_where(|key| key != "e");
    assert_eq!(joined(stream::block_on(filtered).map(key)), "acdfg");
}

#[test]
fn stream_of_values_lists_one_page_ahead_and_reports_its_failure_in_order() {
    let (cluster, client) = listing(b"acdfgx");
    let mut values = stream::block_on(client.list("").limit(2).values());
    let listings = || {
        cluster
            .seen()
            .iter()
            .filter(|(_, frame)| matches!(frame.request, Request::Range(RangeRequest::ListKeys(_))))
            .count()
    };
    let mut next =
        || (joined(values.next().map(|reading| Ok(reading?.key().clone())).into_iter()), listings());
    for (key, pages) in [("a", 2), ("c", 2), ("d", 3), ("f", 3), ("!", 3), ("", 3)] {
        assert_eq!(next(), (key.to_owned(), pages));
    }
}
