//! Makes sled clean its segments in proportion to our writes, instead of on its own thread.
//!
//! To reuse a segment of its file, sled first rewrites the pages that are still live in it. Its background
//! thread may never finish this work: once less than half of the file's largest size is in use, every
//! new segment makes sled clean another one, however full. An idle node then writes about 4 MB/s. We
//! therefore do not start that thread.
//!
//! sled also cleans one page whenever it consolidates a page, which it does on every tenth write to it. That
//! alone lets the file grow to more than ten times its live data, so we add cheap writes to a tiny page.

use sled::Db;

/// The name of a separate tree and of its only key. A salvage ignores this key, as it does other metadata.
const SCRATCH: &[u8] = b"\xff\xffscratch";

/// Call once for each write. Triples the number of pages that sled cleans.
pub(super) fn advance(db: &Db) -> sled::Result<()> {
    let scratch = db.open_tree(SCRATCH)?;
    // sled skips a write that does not change the value.
    [[0], [1]].iter().try_for_each(|value| scratch.insert(SCRATCH, value).map(drop))
}
