//! Finds and signals the descendants of a process, using `/proc`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

/// A process, as `/proc/PID/stat` describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) name: String,
    parent: Pid,
    pub(super) group: Pid,
    /// The start time, in clock ticks since boot. Distinguishes processes that reuse a PID.
    pub(super) started: u64,
    /// A bit mask of the signals that it ignores.
    ignored: u64,
}

impl Process {
    pub(super) fn find(pid: Pid) -> Option<Process> {
        Process::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/stat")).ok()?))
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
            ignored: field(33)?.parse().ok()?,
        })
    }

    pub(super) fn ignores(&self, signal: Signal) -> bool {
        self.ignored >> (signal as i32 - 1) & 1 == 1
    }

    /// Sends a signal, unless the process has exited.
    pub(super) fn signal(&self, signal: Signal) {
        if Process::find(self.pid).is_some_and(|current| current.started == self.started) {
            let _ = kill(self.pid, signal);
        }
    }
}

/// Whether `/proc` is mounted, and belongs to this PID namespace.
pub(super) fn is_proc_usable() -> bool {
    fs::read_link("/proc/self").is_ok_and(|pid| pid.as_os_str() == Pid::this().to_string().as_str())
}

/// A snapshot of the descendants of a process.
pub(super) struct Descendants {
    /// Parents come before their children.
    pub(super) processes: Vec<Process>,
    /// Process groups that also contain processes which are not descendants.
    shared_groups: BTreeSet<Pid>,
}

impl Descendants {
    pub(super) fn of(root: Pid) -> Descendants {
        let pids = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw));
        let mut children: BTreeMap<Pid, Vec<Process>> = BTreeMap::new();
        for process in pids.filter_map(Process::find) {
            children.entry(process.parent).or_default().push(process);
        }
        let (mut processes, mut parents) = (Vec::new(), vec![root]);
        while let Some(parent) = parents.pop() {
            let found = children.remove(&parent).unwrap_or_default();
            parents.extend(found.iter().map(|process| process.pid));
            processes.extend(found);
        }
        let shared_groups = children.values().flatten().map(|process| process.group).collect();
        Descendants { processes, shared_groups }
    }

    /// Sends a signal to each descendant once. Whole process groups are signalled where possible, which also
    /// reaches children that were forked after the snapshot.
    pub(super) fn signal(&self, signal: Signal) {
        let mut signalled = BTreeSet::new();
        for process in &self.processes {
            if self.shared_groups.contains(&process.group) {
                process.signal(signal);
            } else if signalled.insert(process.group) {
                let _ = killpg(process.group, signal);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_line_with_parentheses_in_the_name_is_parsed() {
        let stat = "7 (a) S 1 (b) S 5 6 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 99 0 0 0 0 0 0 0 0 0 0 2 0 0\n";
        let process = Process::parse(stat).unwrap();
        assert_eq!((process.parent.as_raw(), process.group.as_raw(), process.started), (5, 6, 99));
        assert_eq!(process.name, "a) S 1 (b");
        assert!(process.ignores(Signal::SIGINT) && !process.ignores(Signal::SIGHUP));
    }
}
