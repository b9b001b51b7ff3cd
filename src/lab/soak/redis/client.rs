//! Sends pipelines of Redis commands, and describes each command as an operation on a register.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{RegisterAction, RegisterResult};
use starling_core::rng::Rng;

use super::commands::{Command, Key};

/// Far longer than a gateway's deadline.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// A string, a number or null, or what an error says about the command's outcome.
type Reply = Result<Option<Bytes>, RegisterResult>;

type Operation = (RegisterAction, RegisterResult);

pub(super) struct RedisClient {
    stream: BufReader<TcpStream>,
    /// The highest value that this client's own counter has returned.
    count: u64,
}

impl RedisClient {
    pub(super) fn connect(address: SocketAddr) -> io::Result<RedisClient> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(RedisClient { stream: BufReader::new(stream), count: 0 })
    }

    pub(super) fn read(&mut self, key: Key) -> io::Result<RegisterResult> {
        Ok(self.call(&key.read())?.map_or(RegisterResult::NotApplied, shown))
    }

    /// Runs one random command on each key. An increment of the client's own counter follows each of them in the
    /// pipeline, and shows whether the gateway keeps the order on one key while other keys overtake it.
    pub(super) fn run_random_commands(&mut self, keys: &[Key], rng: &mut Rng) -> io::Result<Vec<Operation>> {
        if let [key] = keys
            && rng.chance(200)
        {
            return Ok(vec![self.set_if_unchanged(*key, random_value(rng))?]);
        }
        let increment = format!("INCR redis-client{}", self.stream.get_ref().local_addr()?.port());
        let commands = Vec::from_iter(keys.iter().map(|key| key.random_command(random_value(rng), rng)));
        self.send(
            &Vec::from_iter(commands.iter().flat_map(|(line, _)| [line.as_str(), &increment])).join("\r\n"),
        )?;
        let mut operations = Vec::new();
        for (line, command) in commands {
            operations.push(operation(command, self.receive(&line)?));
            if let Ok(count) = self.receive(&increment)? {
                let count = count.and_then(|count| str::from_utf8(&count).ok()?.parse().ok());
                let misordered =
                    || io::Error::other(format!("{increment} returned {count:?} after {}", self.count));
                self.count = count.filter(|count| *count > self.count).ok_or_else(misordered)?;
            }
        }
        Ok(operations)
    }

    fn set_if_unchanged(&mut self, key: Key, value: String) -> io::Result<Operation> {
        let (Ok(_), Ok(seen)) = (self.call(&format!("WATCH {key}"))?, self.call(&key.read())?) else {
            self.call_locally("UNWATCH")?;
            return Ok((RegisterAction::Read, RegisterResult::NotApplied));
        };
        self.call_locally("MULTI")?;
        self.call_locally(&key.write(&value))?;
        Ok(match self.call("EXEC")? {
            Ok(None) => (RegisterAction::Read, shown(seen)),
            reply => write(Some(seen), Some(value), reply),
        })
    }

    /// Sends a command that does not need the cluster, and so must succeed.
    fn call_locally(&mut self, command: &str) -> io::Result<()> {
        self.call(command)?.map(drop).map_err(|_| io::Error::other(format!("{command} failed")))
    }

    fn call(&mut self, command: &str) -> io::Result<Reply> {
        self.send(command)?;
        self.receive(command)
    }

    fn send(&mut self, inline_commands: &str) -> io::Result<()> {
        self.stream.get_mut().write_all(format!("{inline_commands}\r\n").as_bytes())
    }

    /// Understands only the replies that this workload can get.
    fn receive(&mut self, command: &str) -> io::Result<Reply> {
        let line = self.next_line()?;
        Ok(match line.split(' ').next().unwrap_or_default() {
            "+OK" | "+QUEUED" => Ok(Some(line.into())),
            "$16" => Ok(Some(self.next_line()?.into())),
            "*1" => self.receive(command)?.map(|_| Some(line.into())),
            "$-1" | "*-1" => Ok(None),
            "-TRYAGAIN" | "-NOTAPPLIED" => Err(RegisterResult::NotApplied),
            "-UNKNOWN" => Err(RegisterResult::Unknown),
            number if let Some(number) = number.strip_prefix(':') => Ok(Some(number.to_owned().into())),
            _ => return Err(io::Error::other(format!("unexpected reply to {command}: {line}"))),
        })
    }

    fn next_line(&mut self) -> io::Result<String> {
        (&mut self.stream).lines().next().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))
    }
}

fn random_value(rng: &mut Rng) -> String {
    format!("{:016x}", rng.bits())
}

fn operation(command: Command, reply: Reply) -> Operation {
    match (command, reply) {
        (Command::Read, reply) => (RegisterAction::Read, reply.map_or(RegisterResult::NotApplied, shown)),
        (Command::Write(value), reply) => write(None, Some(value), reply),
        // A write that returns the old value is recorded as if it had expected that value.
        (Command::Swap(value), reply) => write(reply.clone().ok(), value, reply),
        (Command::WriteIfAbsent(_), Ok(old @ Some(_))) => (RegisterAction::Read, shown(old)),
        (Command::WriteIfAbsent(value), reply) => write(Some(None), Some(value), reply),
    }
}

fn write(expects: Option<Option<Bytes>>, value: Option<String>, reply: Reply) -> Operation {
    let action = RegisterAction::Write { expects, value: value.map(Bytes::from), expires: None };
    (action, reply.err().unwrap_or(RegisterResult::Done(0)))
}

fn shown(value: Option<Bytes>) -> RegisterResult {
    RegisterResult::Shown(value.into_iter().map(|value| (value, 0)).collect())
}
