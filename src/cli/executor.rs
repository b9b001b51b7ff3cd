//! The number of executor threads.

use std::os::unix::process::CommandExt;

/// The environment variable that sets the number of async-std executor threads.
pub(crate) const THREADS_VARIABLE: &str = "ASYNC_STD_THREAD_COUNT";

/// Re-executes the binary with one executor thread. That uses a third less CPU than async-std's default of
/// one thread per core.
///
/// async-std reads the thread count from the environment when the first task is spawned. Setting a variable
/// is unsafe once threads exist, so the process calls `exec` with the variable set instead. If that fails, it
/// carries on with the default.
pub(crate) fn restart_with_one_thread() {
    if std::env::var_os(THREADS_VARIABLE).is_some() {
        return;
    }
    if let Ok(mut command) = starling_lab::program::command() {
        let mut arguments = std::env::args_os();
        if let Some(name) = arguments.next() {
            command.arg0(name);
        }
        // `exec` returns only if it failed.
        let _ = command.args(arguments).env(THREADS_VARIABLE, "1").exec();
    }
}
