//! Measures how much consistent reads slow down the writers of busy keys, whose writes they hold back.

use std::path::Path;
use std::time::{Duration, Instant};

use starling::client::Client;
use tokio::task::JoinSet;

use crate::Error;
use crate::servers::{Cluster, Elections, Program};
use crate::stores::{Dataset, Starling};

/// One busy key needs no hold.
const COUNTERS: [&str; 2] = ["counter:a", "counter:b"];

const CALLERS: usize = 64;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The duration of each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// How often each measurement is repeated
    #[arg(long, default_value_t = 3)]
    rounds: u32,
}

/// Another client reads both counters, one read after the other.
#[derive(Clone, Copy, Debug)]
enum Reader {
    None,
    Ordinary,
    Consistent,
}

impl Arguments {
    pub(crate) async fn run(self, program: &Path) -> Result<(), Error> {
        let cluster = Cluster::start(Program::Starling, program, Elections::Patient)?;
        cluster.connect(Dataset { keys: 0, value_size: 0 }).await?;
        let (writer, reader) =
            (Starling::connect(&cluster.ports()).await?, Starling::connect(&cluster.ports()).await?);
        println!("| reads | atomic increments/s | reads/s |\n| --- | ---: | ---: |");
        for _ in 0..self.rounds {
            for kind in [Reader::None, Reader::Ordinary, Reader::Consistent] {
                let (end, mut callers) = (Instant::now() + Duration::from_secs(self.seconds), JoinSet::new());
                for counter in COUNTERS.into_iter().cycle().take(CALLERS) {
                    callers.spawn(async_global_executor::spawn(increment(writer.clone(), counter, end)));
                }
                let reads = async_global_executor::spawn(read(reader.clone(), kind, end)).await?;
                let increments: u64 = callers.join_all().await.into_iter().sum::<Result<u64, Error>>()?;
                println!("| {kind:?} | {} | {} |", increments / self.seconds, reads / self.seconds);
            }
        }
        Ok(())
    }
}

async fn increment(client: Client, counter: &str, end: Instant) -> Result<u64, Error> {
    let mut count = 0;
    while Instant::now() < end {
        client.atomic(counter).increment(1, None).await?;
        count += 1;
    }
    Ok(count)
}

async fn read(client: Client, kind: Reader, end: Instant) -> Result<u64, Error> {
    let mut count = 0;
    while Instant::now() < end {
        match kind {
            Reader::None => break,
            Reader::Ordinary => client.get_many(COUNTERS).await.into_iter().collect::<Result<_, _>>()?,
            Reader::Consistent => client.get_many(COUNTERS).consistent().await?,
        };
        count += 1;
    }
    Ok(count)
}
