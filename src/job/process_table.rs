//! Reads the machine's process table: from `/proc` on Linux, and through sysinfo on macOS.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// An entry of the process table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub pid: Pid,
    pub name: String,
    /// Zero if unknown. On macOS, that is the case for the processes of other users.
    pub parent: Pid,
    pub group: Pid,
    /// The start time, in a unit that depends on the system. Distinguishes processes that reuse a PID.
    pub started: u64,
    /// A bit mask of the signals that it ignores. macOS does not report this.
    ignored: Option<u64>,
}

impl Process {
    /// Whether the process ignores a signal, or the system does not say.
    #[must_use]
    pub fn may_ignore(&self, signal: Signal) -> bool {
        self.ignored.is_none_or(|ignored| ignored >> (signal as i32 - 1) & 1 == 1)
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(&self, signal: Signal) {
        if Process::find(self.pid).is_some_and(|current| current.started == self.started) {
            let _ = kill(self.pid, signal);
        }
    }
}

#[cfg(target_os = "linux")]
impl Process {
    /// False if `/proc` is not mounted, or belongs to another PID namespace.
    #[must_use]
    pub fn is_table_readable() -> bool {
        std::fs::read_link("/proc/self").is_ok_and(|pid| pid.as_os_str() == Pid::this().to_string().as_str())
    }

    #[must_use]
    pub fn all() -> Vec<Process> {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw));
        pids.filter_map(Process::find).collect()
    }

    #[must_use]
    pub fn find(pid: Pid) -> Option<Process> {
        Process::parse(&String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/stat")).ok()?))
    }

    fn parse(stat: &str) -> Option<Process> {
        // The name may contain spaces and parentheses.
        let (head, rest) = stat.rsplit_once(") ")?;
        let (pid, name) = head.split_once(" (")?;
        let fields = Vec::from_iter(rest.split(' '));
        // Numbered as in proc_pid_stat(5).
        let field = |number: usize| fields.get(number - 3);
        Some(Process {
            pid: Pid::from_raw(pid.parse().ok()?),
            name: name.to_owned(),
            parent: Pid::from_raw(field(4)?.parse().ok()?),
            group: Pid::from_raw(field(5)?.parse().ok()?),
            started: field(22)?.parse().ok()?,
            ignored: Some(field(33)?.parse().ok()?),
        })
    }
}

#[cfg(target_os = "macos")]
impl Process {
    #[must_use]
    pub fn is_table_readable() -> bool {
        Process::find(Pid::this()).is_some()
    }

    #[must_use]
    pub fn all() -> Vec<Process> {
        Process::read(sysinfo::ProcessesToUpdate::All)
    }

    #[must_use]
    pub fn find(pid: Pid) -> Option<Process> {
        let pid = sysinfo::Pid::from_u32(pid.as_raw().cast_unsigned());
        Process::read(sysinfo::ProcessesToUpdate::Some(&[pid])).pop()
    }

    fn read(which: sysinfo::ProcessesToUpdate<'_>) -> Vec<Process> {
        let Ok(mut system) = sysinfo::System::new() else { return Vec::new() };
        system.refresh_processes_specifics(
            which,
            false,
            sysinfo::ProcessRefreshKind::nothing().without_tasks(),
        );
        let to_nix = |pid: sysinfo::Pid| Pid::from_raw(pid.as_u32().cast_signed());
        // PID 0 is the kernel here, but `getpgid` would take it to mean the caller.
        let processes = system.processes().values().filter(|process| process.pid().as_u32() != 0);
        Vec::from_iter(processes.filter_map(|process| {
            let pid = to_nix(process.pid());
            Some(Process {
                pid,
                name: process.name().to_string_lossy().into_owned(),
                parent: process.parent().map_or(Pid::from_raw(0), to_nix),
                group: nix::unistd::getpgid(Some(pid)).ok()?,
                started: process.start_time(),
                ignored: None,
            })
        }))
    }
}

#[cfg(test)]
mod tests {
    use nix::unistd::{getpgrp, getppid};

    use super::*;

    #[test]
    fn table_lists_this_process() {
        let this = Process::all().into_iter().find(|process| process.pid == Pid::this()).unwrap();
        assert_eq!((this.parent, this.group), (getppid(), getpgrp()));
        assert_eq!(Process::find(this.pid).unwrap().started, this.started);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn stat_line_with_parentheses_in_the_name_is_parsed() {
        let stat = "7 (a) S 1 (b) S 5 6 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 99 0 0 0 0 0 0 0 0 0 0 2 0 0\n";
        let process = Process::parse(stat).unwrap();
        assert_eq!((process.parent.as_raw(), process.group.as_raw(), process.started), (5, 6, 99));
        assert_eq!(process.name, "a) S 1 (b");
        assert!(process.may_ignore(Signal::SIGINT) && !process.may_ignore(Signal::SIGHUP));
    }
}
