//! The limits of listings and prefix deletions, in bytes and in time.

use super::*;

fn keys(keys: impl IntoIterator<Item = String>) -> Vec<Bytes> {
    keys.into_iter().map(Bytes::from).collect()
}

#[test]
fn page_of_long_keys_ends_before_its_limit() {
    let pages = AtomicUsize::new(0);
    let cluster = Cluster::start(3, move |_, _| {
        let page = pages.fetch_add(1, Ordering::SeqCst);
        let keys = keys((0..64).map(|number| format!("{:04096}", 64 * page + number)));
        Reaction::Answer(Answer::Keys(ListedKeys { through: keys.last().cloned(), keys, undecided: vec![] }))
    });
    let page = block_on(cluster.client().list("").into_future()).unwrap();
    assert!(page.keys.len() == 256 && page.next.as_ref() == page.keys.last());
}
