//! Starts and stops node processes, and handles their notices.

use std::time::Duration;

use starling_core::time::Moment;
use starling_protocol::node::Node;
use starling_protocol::output::Notice;
use starling_protocol::storage::op::MetaKey;

use super::super::host::{self, Process};
use super::super::invariants::incarnations::NodeAction;
use super::super::schedules::Trigger;
use super::super::trace::About;
use super::{CopyState, Event, World};

impl World {
    pub(super) fn start(&mut self, index: usize) {
        if self.hosts[index].process.is_some() {
            return;
        }
        self.maybe_lose_disk(index);
        self.maybe_restore_copy(index);
        self.maybe_damage_log(index);
        let origin = self.rng.below(1 << 40);
        #[cfg_attr(not(test), expect(unused_mut, reason = "bugs are planted in tests only"))]
        let mut rng = self.rng.fork();
        let host = &mut self.hosts[index];
        host.boot += 1;
        host.started_at = self.now;
        host.clock.restart(origin);
        #[cfg_attr(not(test), expect(unused_mut, reason = "bugs are planted in tests only"))]
        let mut meta = match host.disk.open() {
            Ok(meta) => meta,
            Err(error) => match self.replace_damaged_disk(index, &error) {
                Some(meta) => meta,
                None => return self.report_malfunction(index, &format!("cannot open its disk: {error}")),
            },
        };
        self.hosts[index].log_is_damaged = false;
        if let Err(error) = self.maybe_lose_record(index) {
            return self.report_malfunction(index, &format!("cannot flush its memtable: {error}"));
        }
        // A member with an empty disk has lost its data.
        let known = match self.hosts[index].id.filter(|_| !meta.contains_key(&MetaKey::Identity)) {
            None => None,
            Some(id) => match self.known_to_others(index, id) {
                Some(known) => {
                    // A copy made before anything was durable is empty, like a lost disk.
                    self.hosts[index].copied = CopyState::Original;
                    Some(known)
                }
                None if self.was_never_known(index, id) => {
                    self.forget_node(index);
                    None
                }
                None => return self.retry_start_later(index),
            },
        };
        #[cfg(test)]
        self.planted.alter_start(index, &mut meta, &mut rng);
        let host = &mut self.hosts[index];
        let mut outputs = std::mem::take(&mut self.outputs);
        let (config, now, end) =
            (host.config.clone(), host.clock.now(self.now), host.disk.end().unwrap_or_default());
        let started = match &known {
            Some(known) => Node::recover(config, known, now, rng, &mut outputs),
            None => Node::start(config, &meta, end, now, rng, &mut outputs),
        };
        match started {
            Ok(node) => {
                self.observer.started(index, node.id());
                host.process = Some(Process {
                    node,
                    has_started: false,
                    wakes_at: Moment::NEVER,
                    disk_is_busy: false,
                    is_stopping: false,
                });
                self.counts.starts += 1;
                self.trace.event(self.now, b's', index, self.hosts[index].boot);
                self.note(About::All, || format!("{} starts", host::name(index)));
                self.execute_outputs(index, outputs);
            }
            Err(error) => {
                self.outputs = outputs;
                self.report_malfunction(index, &format!("failed to start: {error}"));
            }
        }
    }

    pub(super) fn notice(&mut self, index: usize, notice: Notice) {
        let is_durable = self.hosts[index].disk.start_is_durable();
        match &notice {
            Notice::Started => {
                let host = &mut self.hosts[index];
                let Some(process) = &mut host.process else { return };
                process.has_started = true;
                let (id, incarnation) = (process.node.id(), process.node.incarnation());
                host.nonce = process.node.membership().progress().nonce;
                host.id = Some(id);
                self.ids.insert(id, index);
                self.violations.extend(self.starts.started(index, id, incarnation));
                self.violations.extend(self.starts.check_action(index, NodeAction::Start, is_durable));
            }
            Notice::Issued(dot) => {
                self.violations.extend(self.dots.issued(index, *dot));
                self.observer.issued(index, *dot);
                self.violations.extend(self.starts.check_action(index, NodeAction::Issue, is_durable));
            }
            Notice::Amnesia => self.counts.amnesia += 1,
            Notice::Stopped => return self.stopped(index),
            Notice::Serving => {
                self.hosts[index].has_served = true;
                self.trigger(Trigger::Serves(index));
                self.compare_views();
            }
            Notice::Whole { .. } => {
                // The operator may now replace another disk, and too many lost votes cannot be restored.
                let process = self.hosts[index].process.as_ref();
                if process.is_some_and(|process| process.node.has_forgotten_votes()) {
                    return self
                        .report_malfunction(index, "reported its recovery before it could vote on the ring");
                }
                self.hosts[index].needs_refill = false;
                self.trigger(Trigger::Refilled(index));
            }
            Notice::Fenced { .. } => {
                let down = self.down_time();
                self.note(About::All, || format!("{} reports {notice:?}", host::name(index)));
                self.crash(index, down, "exits because its node was recovered elsewhere");
                // The operator follows the error message: moves the directory aside and recovers the node.
                return self.lose_disk(index);
            }
            // Some members do not know yet that the previous node with this name has left. The operator
            // retries.
            Notice::NameTaken { .. } if self.swarm.changes_ring() => {
                let down = self.down_time();
                return self.crash(index, down, "exits because its name is taken");
            }
            Notice::NameTaken { .. } => {
                let text = format!("was told that its own name, {}, is taken", host::name(index));
                return self.report_malfunction(index, &text);
            }
            Notice::Denied { .. } => {
                self.note(About::All, || format!("{} reports {notice:?}", host::name(index)));
                return self.handle_denied(index);
            }
            Notice::Retired { has_handed_over } => return self.retired(index, *has_handed_over),
            Notice::Ring(ring) => {
                self.trigger(Trigger::of_stage(index, ring.stage()));
                let (version, stage) = (ring.version().0, ring.stage().name());
                return self.note(About::All, || {
                    format!("{} has ring version {version} ({stage})", host::name(index))
                });
            }
            Notice::Health { .. }
            | Notice::Trouble(_)
            | Notice::DamageFound { .. }
            | Notice::Refilling { .. } => {}
        }
        let about = match notice {
            Notice::Issued(_) | Notice::Health { .. } => About::Chatter,
            _ => About::All,
        };
        self.note(about, || format!("{} reports {notice:?}", host::name(index)));
    }

    pub(super) fn stopped(&mut self, index: usize) {
        self.note(About::All, || format!("{} has shut down cleanly", host::name(index)));
        self.maybe_copy_stopped_disk(index);
        if let Err(error) = self.hosts[index].disk.shut(&mut self.rng) {
            self.report_malfunction(index, &format!("cannot close its disk: {error}"));
        }
        #[cfg(test)]
        self.planted.stopped(index, &mut self.hosts[index].disk);
        self.hosts[index].process = None;
        self.trace.disk_closed(index);
        let down = Duration::from_millis(self.rng.between(1, 1_000));
        self.enqueue(self.now + down, Event::Start { host: index });
    }
}
