//! Finds and signals the descendants of a process.
//!
//! On Linux, that process (the root) is a child subreaper (see `PR_SET_CHILD_SUBREAPER` in prctl(2)), so
//! orphans remain its descendants. On macOS, orphans are reparented to launchd, so we scan the process table
//! periodically and remember the descendants and their process groups. We miss an orphan only if, before any
//! scan has seen it, it has left those groups and its parent has exited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::process_table::Process;

const HAS_SUBREAPERS: bool = cfg!(target_os = "linux");

/// How often the process table is scanned on systems without subreapers.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);

/// Makes this process adopt its orphaned descendants, if the system supports that.
pub(crate) fn become_subreaper() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_child_subreaper(true)?;
    Ok(())
}

/// Tracks the descendants of a process.
pub(crate) struct ProcessTree {
    pub(crate) root: Pid,
    /// Without subreapers: the PID and start time of each descendant at the last scan.
    seen: BTreeSet<(Pid, u64)>,
    /// Without subreapers: the process groups that descendants have created.
    groups: BTreeSet<Pid>,
    scanned_at: Instant,
}

impl ProcessTree {
    pub(crate) fn new(root: Pid) -> ProcessTree {
        ProcessTree { root, seen: BTreeSet::new(), groups: BTreeSet::new(), scanned_at: Instant::now() }
    }

    /// Remembers the process group of `leader`, so that its children are found even if it exits before the
    /// next scan.
    pub(crate) fn add_group(&mut self, leader: Pid) {
        if !HAS_SUBREAPERS {
            self.groups.insert(leader);
        }
    }

    /// Scans the process table if that is due. Must be called regularly.
    pub(crate) fn track(&mut self) {
        if !HAS_SUBREAPERS && self.scanned_at.elapsed() >= SCAN_INTERVAL {
            self.descendants();
        }
    }

    /// Whether a remembered descendant is still running. Always false on systems with subreapers, where the
    /// `wait` system call reports whether any descendant is left.
    pub(crate) fn has_orphans(&self) -> bool {
        let runs =
            |&(pid, started): &(Pid, u64)| Process::find(pid).is_some_and(|found| found.started == started);
        self.groups.iter().any(group_exists) || self.seen.iter().any(runs)
    }

    pub(crate) fn descendants(&mut self) -> Descendants {
        self.groups.retain(group_exists);
        let (mut processes, mut children) = (Vec::new(), BTreeMap::<Pid, Vec<Process>>::new());
        for process in Process::all() {
            if self.seen.contains(&(process.pid, process.started)) || self.groups.contains(&process.group) {
                processes.push(process);
            } else {
                children.entry(process.parent).or_default().push(process);
            }
        }
        let mut parents = Vec::from_iter(processes.iter().map(|process| process.pid).chain([self.root]));
        while let Some(parent) = parents.pop() {
            let found = children.remove(&parent).unwrap_or_default();
            parents.extend(found.iter().map(|process| process.pid));
            processes.extend(found);
        }
        if !HAS_SUBREAPERS {
            self.seen = processes.iter().map(|process| (process.pid, process.started)).collect();
            let leaders = processes.iter().filter(|process| process.pid == process.group);
            self.groups.extend(leaders.map(|process| process.group));
            self.scanned_at = Instant::now();
        }
        let shared_groups = children.values().flatten().map(|process| process.group).collect();
        Descendants { processes, shared_groups }
    }
}

fn group_exists(group: &Pid) -> bool {
    killpg(*group, None) != Err(Errno::ESRCH)
}

/// A snapshot of the descendants of a process.
pub(crate) struct Descendants {
    pub(crate) processes: Vec<Process>,
    /// Process groups that also contain processes which are not descendants.
    shared_groups: BTreeSet<Pid>,
}

impl Descendants {
    /// Sends a signal to each descendant once. Whole process groups are signalled where possible, which also
    /// reaches children that were forked after the snapshot.
    pub(crate) fn signal(&self, signal: Signal) {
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
