//! Steal time: the share of a virtual machine's CPU time that the host gives to other guests. It slows the
//! stores unequally, so every result reports it.

use std::fs;

use crate::Error;

/// Measures steal time since its creation.
pub(crate) struct StealMeter {
    /// In clock ticks since boot.
    stolen: u64,
    total: u64,
}

impl StealMeter {
    pub(crate) fn start() -> Result<StealMeter, Error> {
        // The first line: "cpu", then user, nice, system, idle, iowait, irq, softirq and steal; see proc_stat(5).
        let stat = fs::read_to_string("/proc/stat")?;
        let ticks: Vec<u64> =
            stat.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<_, _>>()?;
        Ok(StealMeter {
            stolen: *ticks.get(7).ok_or("/proc/stat has no steal time")?,
            total: ticks.iter().sum(),
        })
    }

    /// The percentage of all cores' time that has been stolen since `start`.
    pub(crate) fn percent(&self) -> Result<u64, Error> {
        let now = StealMeter::start()?;
        Ok(100 * now.stolen.saturating_sub(self.stolen) / now.total.saturating_sub(self.total).max(1))
    }
}
