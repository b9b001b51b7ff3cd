//! Sends Redis commands, and describes each one as an operation on a register.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{RegisterAction, RegisterResult};
use starling_core::rng::Rng;

/// Far longer than a gateway's deadline.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

const SWAP_SCRIPT: &str =
    "local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old";

/// A string or null, or what an error says about the command's outcome.
type Reply = Result<Option<Bytes>, RegisterResult>;

type Operation = (RegisterAction, RegisterResult);

pub(super) struct RedisClient(BufReader<TcpStream>);

impl RedisClient {
    pub(super) fn connect(address: SocketAddr) -> io::Result<RedisClient> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(RedisClient(BufReader::new(stream)))
    }

    pub(super) fn read(&mut self, key: &str) -> io::Result<RegisterResult> {
        Ok(self.call(&format!("GET {key}"))?.map_or(RegisterResult::NotApplied, shown))
    }

    pub(super) fn run_random_command(&mut self, key: &str, rng: &mut Rng) -> io::Result<Operation> {
        let text = format!("{:016x}", rng.bits());
        let value = Some(Bytes::from(text.clone()));
        // A write that returns the old value is recorded as if it had expected that value.
        let swap = |value, reply: Reply| write(reply.clone().ok(), value, reply);
        Ok(match rng.index(8) {
            0 => write(None, value, self.call(&format!("SET {key} {text}"))?),
            1 => swap(value, self.call(&format!("GETSET {key} {text}"))?),
            2 => swap(value, self.call(&format!("EVAL \"{SWAP_SCRIPT}\" 1 {key} {text}"))?),
            3 => swap(None, self.call(&format!("GETDEL {key}"))?),
            4 => match self.call(&format!("SET {key} {text} NX GET"))? {
                Ok(old @ Some(_)) => (RegisterAction::Read, shown(old)),
                reply => write(Some(None), value, reply),
            },
            5 => self.set_if_unchanged(key, text)?,
            _ => (RegisterAction::Read, self.read(key)?),
        })
    }

    fn set_if_unchanged(&mut self, key: &str, value: String) -> io::Result<Operation> {
        let (Ok(_), Ok(seen)) = (self.call(&format!("WATCH {key}"))?, self.call(&format!("GET {key}"))?)
        else {
            self.call_locally("UNWATCH")?;
            return Ok((RegisterAction::Read, RegisterResult::NotApplied));
        };
        self.call_locally("MULTI")?;
        self.call_locally(&format!("SET {key} {value}"))?;
        Ok(match self.call("EXEC")? {
            Ok(None) => (RegisterAction::Read, shown(seen)),
            reply => write(Some(seen), Some(value.into()), reply),
        })
    }

    /// Sends a command that does not need the cluster, and so must succeed.
    fn call_locally(&mut self, command: &str) -> io::Result<()> {
        self.call(command)?.map(drop).map_err(|_| io::Error::other(format!("{command} failed")))
    }

    /// Sends an inline command. Understands only the replies that this workload can get.
    fn call(&mut self, command: &str) -> io::Result<Reply> {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        let mut next_line =
            || (&mut self.0).lines().next().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()));
        let line = next_line()?;
        Ok(match line.split(' ').next().unwrap_or_default() {
            "+OK" | "+QUEUED" => Ok(Some(line.into())),
            "$16" | "*1" => Ok(Some(next_line()?.into())),
            "$-1" | "*-1" => Ok(None),
            "-TRYAGAIN" => Err(RegisterResult::NotApplied),
            "-UNKNOWN" => Err(RegisterResult::Unknown),
            _ => return Err(io::Error::other(format!("unexpected reply to {command}: {line}"))),
        })
    }
}

fn write(expects: Option<Option<Bytes>>, value: Option<Bytes>, reply: Reply) -> Operation {
    (RegisterAction::Write { expects, value, expires: None }, reply.err().unwrap_or(RegisterResult::Done(0)))
}

fn shown(value: Option<Bytes>) -> RegisterResult {
    RegisterResult::Shown(value.into_iter().map(|value| (value, 0)).collect())
}
