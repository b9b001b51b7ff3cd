//! Executes the commands that the prompt and scenarios share.

use starling_scenario::command::Command;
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
                self.change_faults(|faults, nodes| faults.change(links, *change, nodes))?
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

fn prepend(first: String, rest: Vec<String>) -> Vec<String> {
    std::iter::once(first).chain(rest).collect()
}

pub(crate) fn round_trips_line(zones: &Zones) -> String {
    let all =
        zones.round_trips().iter().map(|((one, other), millis)| format!("{one} <> {other} {millis} ms"));
    let all = Vec::from_iter(all).join(", ");
    format!("round trips: {}", if all.is_empty() { "no delays between zones" } else { &all })
}
