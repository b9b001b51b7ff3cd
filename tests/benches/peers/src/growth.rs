//! Scaling experiments that each vary one parameter. The baseline is three nodes, 50,000 keys with 1 KiB
//! values, and 64 operations in flight.

mod curve;

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::ValueEnum;

use self::curve::Curve;
use crate::Error;
use crate::lab::{Figures, Lab};
use crate::steal::StealMeter;

const KEYS: u32 = 50_000;

/// A single restart is too noisy: consecutive benchmarks differ by 10% or more on a shared machine.
const RESTARTS: u32 = 3;

const PUTS_AND_GETS: &[&str] = &["puts", "gets"];

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// What to measure [default: all]
    experiments: Vec<Experiment>,
    /// How long each benchmark runs
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// The largest number of keys in the `keys` experiment
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(100_000..=10_000_000))]
    keys_max: u32,
    /// Write a chart of each experiment to this directory
    #[arg(long, value_name = "DIR")]
    pictures: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Experiment {
    /// 1 to 1,024 operations in flight
    Concurrency,
    /// Values of 100 bytes to 256 KiB
    Values,
    /// 3, 5 and 9 nodes
    Nodes,
    /// A growing number of imported keys with 100-byte values, with restarts at each size
    Keys,
    /// With a node down, and while one is joining
    Faults,
    /// Puts at fixed rates, up to three times the capacity
    Overload,
}

impl Arguments {
    pub(crate) fn run(&self, program: &Path) -> Result<(), Error> {
        for experiment in
            if self.experiments.is_empty() { Experiment::value_variants() } else { &self.experiments }
        {
            let steal = StealMeter::start()?;
            let curve = match experiment {
                Experiment::Concurrency => self.concurrency(program),
                Experiment::Values => self.values(program),
                Experiment::Nodes => self.nodes(program),
                Experiment::Keys => self.keys(program),
                Experiment::Faults => self.faults(program),
                Experiment::Overload => self.overload(program),
            }?;
            println!("steal time: {} %", steal.percent()?);
            if let Some(folder) = &self.pictures {
                fs::create_dir_all(folder)?;
                curve.draw(&folder.join(format!("{experiment:?}.svg").to_lowercase()))?;
            }
        }
        Ok(())
    }

    fn bench(&self, lab: &Lab, mix: &str, keys: u32, flags: &str) -> Result<Figures, Error> {
        lab.bench(mix, &format!("--seconds {} --keys {keys} {flags}", self.seconds))
    }

    fn puts_and_gets(&self, lab: &Lab, keys: u32, flags: &str) -> Result<Vec<Figures>, Error> {
        Ok(vec![
            self.bench(lab, "put", keys, flags)?,
            self.bench(lab, "get", keys, &format!("{flags} --no-preload"))?,
        ])
    }

    fn concurrency(&self, program: &Path) -> Result<Curve, Error> {
        let mut curve = Curve::begin("requests in flight", PUTS_AND_GETS);
        for in_flight in [1, 8, 64, 256, 1_024] {
            let lab = Lab::start(program, 3)?;
            curve.add(in_flight, self.puts_and_gets(&lab, KEYS, &format!("--in-flight {in_flight}"))?, "");
        }
        Ok(curve)
    }

    fn values(&self, program: &Path) -> Result<Curve, Error> {
        let mut curve = Curve::begin("value", PUTS_AND_GETS);
        for (name, bytes) in
            [("100 B", 100), ("1 KiB", 1 << 10), ("16 KiB", 16 << 10), ("256 KiB", 256 << 10)]
        {
            let (lab, keys) = (Lab::start(program, 3)?, KEYS.min((512 << 20) / bytes));
            let figures = self.puts_and_gets(&lab, keys, &format!("--value-size {bytes}"))?;
            curve.add(name, figures, &format!("{keys} keys, {}", memory(&lab)?));
        }
        Ok(curve)
    }

    fn nodes(&self, program: &Path) -> Result<Curve, Error> {
        let mut curve = Curve::begin("nodes", PUTS_AND_GETS);
        for nodes in [3, 5, 9] {
            curve.add(nodes, self.puts_and_gets(&Lab::start(program, nodes)?, KEYS, "")?, "");
        }
        Ok(curve)
    }

    fn keys(&self, program: &Path) -> Result<Curve, Error> {
        let mut curve = Curve::begin("keys", &["updates", "gets"]);
        for keys in (4..=self.keys_max.ilog10()).map(|power| 10_u32.pow(power)) {
            let lab = Lab::start(program, 3)?;
            let import = import(&lab, keys)?.as_secs_f64();
            // Wait for the checkpoint after the import, which would skew the next benchmark.
            let begun = Instant::now();
            while lab.count("memtable_bytes")? > 0 && begun.elapsed() < Duration::from_secs(180) {
                std::thread::sleep(Duration::from_secs(1));
            }
            let bench = |mix| self.bench(&lab, mix, keys, "--value-size 100 --no-preload --warm-up 0");
            let (gets, updates, memory) = (bench("get")?, bench("update")?, memory(&lab)?);
            // Compare the first benchmark after each restart with the mean of the runs before and after it.
            let (mut restart, mut cold, mut warm, mut before) = (0.0, 0.0, 0.0, updates.per_second);
            for _ in 0..RESTARTS {
                let begun = Instant::now();
                lab.command("restart all")?;
                lab.command("wait")?;
                restart += begun.elapsed().as_secs_f64() / f64::from(RESTARTS);
                cold += bench("update")?.per_second;
                let after = bench("update")?.per_second;
                warm += (std::mem::replace(&mut before, after) + after) / 2.0;
            }
            let cold = cold / warm;
            curve.add(
                keys,
                vec![updates, gets],
                &format!("import {import:.1} s, {memory}, {cold:.2} of the updates after a restart of {restart:.0} s"),
            );
        }
        Ok(curve)
    }

    fn faults(&self, program: &Path) -> Result<Curve, Error> {
        let mut curve = Curve::begin("five nodes", &["updates"]);
        for (name, command) in [("all up", "status"), ("one killed", "kill n5"), ("one joining", "add")] {
            let lab = Lab::start(program, 5)?;
            lab.bench("get", &format!("--seconds 1 --keys {KEYS}"))?;
            lab.command(command)?;
            curve.add(name, vec![self.bench(&lab, "update", KEYS, "--no-preload")?], "");
        }
        Ok(curve)
    }

    fn overload(&self, program: &Path) -> Result<Curve, Error> {
        let capacity = self.bench(&Lab::start(program, 3)?, "put", KEYS, "--in-flight 512")?.per_second;
        let mut curve = Curve::begin("offered load (share of capacity)", &["puts"]);
        for percent in [50, 100, 200, 300] {
            let (lab, rate) = (Lab::start(program, 3)?, capacity * f64::from(percent) / 100.0);
            let figures =
                self.bench(&lab, "put", KEYS, &format!("--rate {rate:.0} --in-flight 10000 --deadline 1s"))?;
            let remark = format!(
                "{:.0} % of the capacity, {} suspicions",
                100.0 * figures.per_second / capacity,
                lab.suspicions()?
            );
            curve.add(format!("{percent} %"), vec![figures], &remark);
        }
        Ok(curve)
    }
}

fn memory(lab: &Lab) -> Result<String, Error> {
    Ok(format!("{} MiB per node", lab.count("memory_bytes")? >> 20))
}

/// Imports the keys of `starling bench`, with values of 100 bytes. Returns how long it took.
fn import(lab: &Lab, keys: u32) -> Result<Duration, Error> {
    let mut file = BufWriter::new(File::create(lab.folder().join("records.tsv"))?);
    for key in 0..keys {
        let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(100).collect();
        writeln!(file, "bench:{key:08}\t{value}")?;
    }
    file.flush()?;
    let begun = Instant::now();
    lab.starling("import --lab lab records.tsv")?;
    Ok(begun.elapsed())
}
