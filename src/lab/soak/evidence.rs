//! Saves a soak's history and cluster events as JSON Lines, so that they can be inspected and checked again.
//!
//! ```text
//! {"what":"run","options":"starling soak --seed 7 ...","owners":3,"retries_are_exact":true}
//! {"what":"lost_disk","at":8120448,"machine":1}
//! {"what":"fault","at":3120448,"text":"kill n2, for 1.4s"}
//! {"what":"operation","at":3200100,"until":3204250,"client":4,"key":"k17","asks":"put","write":812,"shown":[790],"level":"majority","ending":"committed","dot":"5f..:3a.."}
//! {"what":"operation","at":3210000,"until":3212300,"client":1,"key":"k17","asks":"get","level":"all","ending":"answered","values":[[812,"5f..:3a.."]]}
//! {"what":"redis_key","key":"redis4","commands":[{"at":510,"until":2950,"writes":"9c..","ending":"committed"}]}
//! {"what":"remains","key":"k17","read":90211,"held":[["8c..",{"record":"base64"}],["11..","absent"]]}
//! {"what":"features","data":"base64"}
//! ```
//!
//! Times are in microseconds since the lab started. A `remains` line refers to the final read of a key by
//! its zero-based index among the operations. The `features` line holds the rest of the [`History`] as
//! MessagePack: maps, leases, watches and so on.

mod redis_command;

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_check::history::{
    Action, Basis, Ending, FinalReads, History, LostDisk, Operation, REGISTER_OPERATIONS_MAX, Register, Seen,
    WriteId, show_level,
};
use starling_core::causality::Dot;
use starling_core::codec;
use starling_core::id::{Actor, NodeId};
use starling_core::time::{Moment, Timestamp};
use starling_core::wire::client::Level;

use self::redis_command::RedisCommand;
use super::event_recorder::ClusterEvent;

/// The name of the history file in a soak's directory.
pub const FILE: &str = "history.jsonl";

/// A soak's client history and cluster events.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The command line of the run.
    pub options: String,
    /// The client operations and their results.
    pub history: History,
    /// The Redis commands, as operations on registers. They are apart from `history`, whose listings and watch cannot
    /// be compared with them: the gateway has its own format for values.
    pub redis: History,
    /// The faults and other cluster events.
    pub events: Vec<ClusterEvent>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
enum Line {
    Run {
        options: String,
        #[serde(rename = "owners")]
        replicas: usize,
        #[serde(default)]
        #[serde(rename = "owners_change")]
        replicas_change: bool,
        retries_are_exact: bool,
    },
    LostDisk {
        #[serde(default)]
        from: u64,
        at: u64,
        machine: usize,
    },
    Fault {
        at: u64,
        text: String,
    },
    Operation(Box<OperationLine>),
    RedisKey {
        key: String,
        commands: Vec<RedisCommand>,
    },
    #[serde(rename = "remains")]
    FinalReads {
        key: String,
        read: usize,
        held: Vec<(String, Held)>,
    },
    Features {
        data: String,
    },
}

/// A replica's final state for a key: no reply, no record, or a base64-encoded record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Held {
    Silent,
    Absent,
    Record(String),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct OperationLine {
    at: u64,
    until: u64,
    client: u32,
    key: String,
    asks: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    write: Option<u64>,
    /// The writes that the client had seen, which this write may supersede. Absent if this write replaces
    /// whatever values it finds, or if its context was invalid.
    #[serde(skip_serializing_if = "Option::is_none")]
    shown: Option<Vec<u64>>,
    /// Whether the context was invalid, so that the write must be rejected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    must_be_refused: bool,
    level: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    atomic: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    sloppy: bool,
    ending: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    dot: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<(u64, String)>,
    /// Values that no client wrote, as base64.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    foreign: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    attempts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    owed_by: Option<u64>,
}

impl Evidence {
    /// Writes the history file to `dir`.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let mut out = BufWriter::new(File::create(dir.join(FILE))?);
        let mut write = |line: &Line| -> io::Result<()> {
            serde_json::to_writer(&mut out, line)?;
            out.write_all(b"\n")
        };
        let History { replicas, replicas_change, retries_are_exact, .. } = self.history;
        write(&Line::Run { options: self.options.clone(), replicas, replicas_change, retries_are_exact })?;
        for disk in &self.history.lost_disks {
            write(&Line::LostDisk { from: disk.from.0, at: disk.until.0, machine: disk.machine })?;
        }
        let mut events = self.events.iter().peekable();
        let told = |event: &ClusterEvent| Line::Fault { at: event.at.0, text: event.what.clone() };
        for operation in &self.history.operations {
            while let Some(event) = events.next_if(|event| event.at <= operation.invoked) {
                write(&told(event))?;
            }
            write(&Line::Operation(Box::new(OperationLine::of(operation))))?;
        }
        for event in events {
            write(&told(event))?;
        }
        for (key, final_reads) in &self.history.final_reads {
            write(&final_reads_line(key, final_reads))?;
        }
        for Register { key, operations, .. } in &self.redis.registers {
            write(&Line::RedisKey {
                key: text(key),
                commands: operations.iter().map(RedisCommand::of).collect(),
            })?;
        }
        let mut features = Vec::new();
        codec::encode_named_into(&self.history, &mut features);
        write(&Line::Features { data: STANDARD.encode(features) })?;
        out.flush()
    }

    /// Reads the history file from `dir`.
    pub fn load(dir: &Path) -> io::Result<Evidence> {
        let mut evidence = Evidence::default();
        for (number, line) in BufReader::new(File::open(dir.join(FILE))?).lines().enumerate() {
            let wrong = |why: String| {
                let text = format!("line {} of {FILE} is invalid: {why}", number + 1);
                io::Error::new(io::ErrorKind::InvalidData, text)
            };
            let line: Line = serde_json::from_str(&line?).map_err(|error| wrong(error.to_string()))?;
            evidence.add(line).ok_or_else(|| wrong("a value is out of range".to_owned()))?;
        }
        let count = evidence.history.operations.len();
        if let Some((key, _)) =
            evidence.history.final_reads.iter().find(|(_, final_reads)| final_reads.read >= count)
        {
            let text = format!("{FILE} is missing the final read of {key:?}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(evidence)
    }

    fn add(&mut self, line: Line) -> Option<()> {
        match line {
            Line::Run { options, replicas, replicas_change, retries_are_exact } => {
                self.history.replicas_change = replicas_change;
                self.options = options;
                self.history.replicas = replicas;
                self.history.retries_are_exact = retries_are_exact;
            }
            Line::LostDisk { from, at, machine } => {
                self.history
                    .lost_disks
                    .push(LostDisk { from: Moment(from), ..LostDisk::at(Moment(at), machine) });
            }
            Line::Fault { at, text } => self.events.push(ClusterEvent { at: Moment(at), what: text }),
            Line::Operation(line) => self.history.operations.push(line.into_operation()?),
            Line::RedisKey { commands, .. } if commands.len() > REGISTER_OPERATIONS_MAX => return None,
            Line::RedisKey { key, commands } => {
                let operations = commands.into_iter().map(RedisCommand::into_operation).collect();
                self.redis.registers.push(Register { key: key.into(), operations });
            }
            Line::FinalReads { key, read, held } => {
                let replicas = held.into_iter().map(|(node, held)| {
                    let record = match held {
                        Held::Silent => None,
                        Held::Absent => Some(None),
                        Held::Record(text) => Some(Some(codec::decode(&STANDARD.decode(text).ok()?).ok()?)),
                    };
                    Some((NodeId(u64::from_str_radix(&node, 16).ok()?), record))
                });
                let final_reads = FinalReads { read, replicas: replicas.collect::<Option<_>>()? };
                self.history.final_reads.insert(Bytes::from(key), final_reads);
            }
            Line::Features { data } => {
                let features: History = codec::decode_named(&STANDARD.decode(data).ok()?).ok()?;
                if features
                    .registers
                    .iter()
                    .any(|register| register.operations.len() > REGISTER_OPERATIONS_MAX)
                {
                    return None;
                }
                let History { operations, lost_disks, final_reads, .. } = std::mem::take(&mut self.history);
                self.history = History { operations, lost_disks, final_reads, ..features };
            }
        }
        Some(())
    }
}

fn final_reads_line(key: &Bytes, final_reads: &FinalReads) -> Line {
    let held = final_reads.replicas.iter().map(|(node, record)| {
        let held = match record {
            None => Held::Silent,
            Some(None) => Held::Absent,
            Some(Some(record)) => Held::Record(STANDARD.encode(codec::encode(record))),
        };
        (node.to_string(), held)
    });
    Line::FinalReads { key: text(key), read: final_reads.read, held: held.collect() }
}

impl OperationLine {
    fn of(operation: &Operation) -> OperationLine {
        let mut line = OperationLine {
            at: operation.invoked.0,
            until: operation.ended.0,
            client: operation.client,
            key: text(&operation.key),
            attempts: operation.attempts,
            owed_by: operation.must_succeed_by.map(|at| at.0),
            ..OperationLine::default()
        };
        line.asks = match &operation.action {
            Action::Write { id, deletes, basis, w, sloppy } => {
                (line.sloppy, line.write) = (*sloppy, Some(id.0));
                line.level = show_level(*w);
                line.shown = match basis {
                    Basis::Shown(shown) => Some(shown.iter().map(|id| id.0).collect()),
                    Basis::CurrentValues => None,
                    Basis::Nothing => {
                        line.must_be_refused = true;
                        None
                    }
                };
                if *deletes { "delete" } else { "put" }
            }
            Action::Read { r, atomic } => {
                line.level = show_level(*r);
                line.atomic = *atomic;
                "get"
            }
            Action::Compare => "compare",
        }
        .to_owned();
        line.ending = match &operation.ending {
            Ending::Open => "open",
            Ending::Committed(dot) => {
                line.dot = dot.map(dot_text);
                "committed"
            }
            Ending::Unknown => "unknown",
            Ending::NotApplied => "not_applied",
            Ending::Answered(seen) => {
                line.values = seen.values.iter().map(|(id, dot)| (id.0, dot_text(*dot))).collect();
                line.foreign = seen.foreign.iter().map(|value| STANDARD.encode(value)).collect();
                line.deleted = seen.deleted;
                "answered"
            }
            Ending::Unavailable => "unavailable",
            Ending::Equal => "equal",
        }
        .to_owned();
        line
    }

    fn into_operation(self) -> Option<Operation> {
        let level = level(&self.level);
        let action = match self.asks.as_str() {
            "get" => Action::Read { r: level?, atomic: self.atomic },
            "compare" => Action::Compare,
            asks @ ("put" | "delete") => Action::Write {
                id: WriteId(self.write?),
                deletes: asks == "delete",
                basis: match self.shown {
                    None if self.must_be_refused => Basis::Nothing,
                    Some(shown) => Basis::Shown(shown.into_iter().map(WriteId).collect()),
                    None => Basis::CurrentValues,
                },
                w: level?,
                sloppy: self.sloppy,
            },
            _ => return None,
        };
        let ending = match self.ending.as_str() {
            "open" => Ending::Open,
            "committed" => Ending::Committed(match self.dot {
                Some(dot) => Some(dot_of(&dot)?),
                None => None,
            }),
            "unknown" => Ending::Unknown,
            "not_applied" => Ending::NotApplied,
            "answered" => {
                let value = |(id, dot): &(u64, String)| Some((WriteId(*id), dot_of(dot)?));
                let foreign = |text: &String| STANDARD.decode(text).ok().map(Bytes::from);
                Ending::Answered(Seen {
                    values: self.values.iter().map(value).collect::<Option<_>>()?,
                    foreign: self.foreign.iter().map(foreign).collect::<Option<_>>()?,
                    deleted: self.deleted,
                })
            }
            "unavailable" => Ending::Unavailable,
            "equal" => Ending::Equal,
            _ => return None,
        };
        Some(Operation {
            client: self.client,
            key: Bytes::from(self.key),
            action,
            invoked: Moment(self.at),
            ended: Moment(self.until),
            ending,
            attempts: self.attempts,
            must_succeed_by: self.owed_by.map(Moment),
        })
    }
}

/// Soak keys are always UTF-8.
fn text(key: &Bytes) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn dot_text(dot: Dot) -> String {
    format!("{:016x}:{:016x}", dot.actor.0, dot.at.0)
}

fn dot_of(text: &str) -> Option<Dot> {
    let (actor, at) = text.split_once(':')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    Some(Dot { actor: Actor(number(actor)?), at: Timestamp(number(at)?) })
}

fn level(text: &str) -> Option<Level> {
    match text {
        "one" => Some(Level::One),
        "majority" => Some(Level::Majority),
        "all" => Some(Level::All),
        count => count.parse().ok().map(Level::Count),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use starling_check::history::{RegisterAction, RegisterOperation, RegisterResult};
    use starling_core::causality::Record;

    use super::*;

    #[test]
    fn evidence_round_trips_through_a_file() {
        let dot = Dot { actor: Actor(u64::MAX), at: Timestamp(7) };
        let write = |id, deletes, basis, ending| {
            (Action::Write { id: WriteId(id), deletes, basis, w: Level::All, sloppy: deletes }, ending)
        };
        let shown = Basis::Shown([WriteId(1), WriteId(2)].into());
        let seen = Seen {
            values: vec![(WriteId(2), dot)],
            foreign: vec![Bytes::from_static(b"\xff")],
            deleted: true,
        };
        let told = [
            write(1, false, Basis::Shown(Default::default()), Ending::Committed(Some(dot))),
            write(2, true, Basis::CurrentValues, Ending::Unknown),
            write(3, true, shown, Ending::NotApplied),
            write(4, false, Basis::Nothing, Ending::NotApplied),
            (Action::Read { r: Level::Count(2), atomic: true }, Ending::Answered(seen)),
            (Action::Read { r: Level::One, atomic: false }, Ending::Unavailable),
        ];
        let operation = |(at, (action, ending)): (u64, (Action, Ending))| Operation {
            client: at as u32,
            key: Bytes::from_static(b"k1"),
            action,
            invoked: Moment(at * 10),
            ended: Moment(at * 10 + 5),
            ending,
            attempts: 2,
            must_succeed_by: (at == 4).then_some(Moment(1_000)),
        };
        let replicas =
            vec![(NodeId(1), None), (NodeId(2), Some(None)), (NodeId(3), Some(Some(Record::default())))];
        let cas = |expects| RegisterOperation {
            started: Moment(1),
            ended: Moment::NEVER,
            action: RegisterAction::Write { expects, value: None, expires: None },
            result: RegisterResult::Unknown,
        };
        let history = History {
            replicas: 3,
            operations: (0..).zip(told).map(operation).collect(),
            lost_disks: vec![LostDisk { from: Moment(5), ..LostDisk::at(Moment(7), 2) }],
            replicas_change: true,
            retries_are_exact: true,
            registers: vec![Register { key: "r".into(), operations: [None, Some(None)].map(cas).into() }],
            collected: Some(BTreeMap::from([(Bytes::from_static(b"k1"), [dot].into())])),
            final_reads: BTreeMap::from([(Bytes::from_static(b"k1"), FinalReads { read: 4, replicas })]),
            ..History::default()
        };
        let event = |at, what: &str| ClusterEvent { at: Moment(at), what: what.to_owned() };
        let events = vec![event(3, "kill n1"), event(900, "n1 answers again\nafter a while")];
        let evidence =
            Evidence { options: "starling soak".to_owned(), history, events, ..Evidence::default() };

        let dir = tempfile::tempdir().unwrap();
        evidence.save(dir.path()).unwrap();
        let loaded = Evidence::load(dir.path()).unwrap();
        assert_eq!(format!("{loaded:?}"), format!("{evidence:?}"));

        let file = dir.path().join(FILE);
        let corrupt = std::fs::read_to_string(&file).unwrap().replace("not_applied", "applied");
        std::fs::write(&file, corrupt).unwrap();
        assert!(Evidence::load(dir.path()).unwrap_err().to_string().contains("line 6"));
    }
}
