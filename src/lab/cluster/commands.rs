//! Executes the commands that the prompt and scenarios share.

use starling_scenario::command::{Command, FaultChange, Links};
use starling_scenario::zones::Zones;

use super::Lab;

impl Lab {
    /// Executes a command, and returns the lines that the prompt prints. `status` and `stop` are left to the
    /// caller.
    pub fn execute(&mut self, command: &Command) -> Result<Vec<String>, String> {
        Ok(match command {
            Command::Partition(groups) => {
                let groups_text: Vec<_> = groups.iter().map(|group| group.join(",")).collect();
                let later = self.change_faults(|faults, _| faults.partition(groups))?;
                prepend(format!("cut: {}", groups_text.join(" | ")), later)
            }
            Command::Fault(links, change) => {
                let later = self.change_faults(|faults, nodes| faults.change(links, *change, nodes))?;
                prepend(fault_line(links, *change), later)
            }
            Command::RoundTrip(pairs, millis) => {
                let later = self.set_round_trip(pairs, *millis)?;
                prepend(round_trips_line(&self.zones), later)
            }
            Command::Heal => {
                let others = if self.client_faults.is_empty() { "" } else { " and client faults" };
                prepend(format!("removed all network faults{others}"), self.heal()?)
            }
            Command::Kill(names) => self.kill(names),
            Command::Wipe(names) => self.wipe(names)?,
            Command::Backup(names) => self.backup(names)?,
            Command::Restore(names) => self.restore(names)?,
            Command::Pause(names) => self.pause(names),
            Command::Resume(names) => self.resume(names)?,
            Command::Clock(names, by_ms) => self.shift_clocks(names, *by_ms)?,
            Command::Restart(names) => self.restart(names)?,
            Command::Add(name, zone) => self.add(name.as_deref(), zone.clone())?,
            Command::Leave(names) => self.leave(names)?,
            Command::Remove(names) => self.remove(names)?,
            Command::GiveUp(names) => self.give_up(names)?,
            Command::Replace(old, new) => self.replace(old, new.as_deref())?,
            Command::Replicas(count) => self.set_replicas(*count)?,
            Command::Wait(span) => {
                self.wait(*span, &mut |_| {})?;
                vec!["all running nodes can reach each other".to_owned()]
            }
            Command::Status | Command::Stop => Vec::new(),
        })
    }
}

fn fault_line(links: &Links, change: FaultChange) -> String {
    let place = match links {
        Links::All => "all links".to_owned(),
        Links::Between { from, to, both } => {
            format!("{} {} {}", from.join(","), if *both { "<>" } else { ">" }, to.join(","))
        }
    };
    let share = |per_mille: u16, verb| {
        format!("{}% of the datagrams on {place} are {verb}", f32::from(per_mille) / 10.0)
    };
    match change {
        FaultChange::Cut if matches!(links, Links::Between { both: false, .. }) => {
            format!(
                "cut: {place}; within seconds both directions fail, because acknowledgements and replies are lost too"
            )
        }
        FaultChange::Cut => format!("cut: {place}"),
        FaultChange::Delay { mean_ms, jitter_ms: 0 } => {
            format!("datagrams on {place} are delayed by {mean_ms} ms")
        }
        FaultChange::Delay { mean_ms, jitter_ms } => {
            format!("datagrams on {place} are delayed by {mean_ms} ± {jitter_ms} ms")
        }
        FaultChange::Loss(per_mille) => share(per_mille, "lost"),
        FaultChange::Duplicate(per_mille) => share(per_mille, "duplicated"),
        FaultChange::Reorder(per_mille) => share(per_mille, "reordered"),
    }
}

fn prepend(first: String, rest: Vec<String>) -> Vec<String> {
    std::iter::once(first).chain(rest).collect()
}

pub(crate) fn round_trips_line(zones: &Zones) -> String {
    let all =
        zones.round_trips().iter().map(|((one, other), millis)| format!("{one} <> {other} {millis} ms"));
    let all = Vec::from_iter(all).join(", ");
    format!("round trips: {}", if all.is_empty() { "no delays between zones" } else { &all })
}
