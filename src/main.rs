//! The `starling` binary.

use std::process::ExitCode;

use mimalloc::MiMalloc;
// A dependency only so that builds are shared; see Cargo.toml.
use unicode_ident as _;

/// sled allocates each key and value of a page separately on one thread, and frees them on another. With
/// glibc's allocator, a node spends a quarter of its time on this and uses twice the memory.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    if let Some(commit) = option_env!("STARLING_COMMIT") {
        starling::server::set_commit(commit);
    }
    starling::cli::main()
}
