//! A minimal pipelining client for Valkey and Kvrocks.
//! Like `valkey-benchmark -P`, it sends a batch of commands with one
//! write and then reads all replies.
//!
//! Each batch of writes ends with `WAITAOF` or `WAIT`, so it counts once the primary and one replica have synced it. A get
//! reads only the primary.

use std::io::Write;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Dataset, key_name};
use crate::Error;
use crate::servers::Program;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Valkey {
    pub(crate) program: Program,
    primary: TcpStream,
    data: Dataset,
    commands: Vec<u8>,
    replies: Vec<u8>,
}

/// A run of expected replies, each of which is `header` followed by `body_size` more bytes.
struct Replies<'a> {
    count: usize,
    header: &'a [u8],
    body_size: usize,
}

impl Valkey {
    pub(super) async fn open(program: Program, port: u16, data: Dataset) -> Result<Valkey, Error> {
        let mut client = Valkey::connect(program, port, data).await?;
        client.set(&[0]).await?;
        let header = client.queue_wait(b"2", b"1000")?;
        client.send(&[Replies { count: 1, header: &[header, b"2\r\n"].concat(), body_size: 0 }]).await?;
        Ok(client)
    }

    pub(super) async fn connect_again(&self) -> Result<Valkey, Error> {
        Valkey::connect(self.program, self.primary.peer_addr()?.port(), self.data).await
    }

    async fn connect(program: Program, port: u16, data: Dataset) -> Result<Valkey, Error> {
        let primary = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        primary.set_nodelay(true)?;
        Ok(Valkey { program, primary, data, commands: Vec::new(), replies: Vec::new() })
    }

    pub(super) async fn set(&mut self, keys: &[u32]) -> Result<(), Error> {
        for key in keys {
            self.queue(&[b"SET", &key_name(*key), &self.data.random_value()])?;
        }
        // Without a timeout, the reply means that at least one replica has synced the writes.
        let header = self.queue_wait(b"1", b"0")?;
        let written = Replies { count: keys.len(), header: b"+OK\r\n", body_size: 0 };
        self.send(&[written, Replies { count: 1, header, body_size: "1\r\n".len() }]).await
    }

    pub(super) async fn get(&mut self, keys: &[u32]) -> Result<(), Error> {
        for key in keys {
            self.queue(&[b"GET", &key_name(*key)])?;
        }
        let size = self.data.value_size;
        let header = format!("${size}\r\n");
        self.send(&[Replies { count: keys.len(), header: header.as_bytes(), body_size: size + "\r\n".len() }])
            .await
    }

    /// Waits until this many replicas have synced the writes. Returns the part of the reply before their number.
    fn queue_wait(&mut self, replicas: &[u8], timeout_ms: &[u8]) -> Result<&'static [u8], Error> {
        match self.program {
            Program::Kvrocks => self.queue(&[b"WAIT", replicas, timeout_ms]).map(|()| &b":"[..]),
            _ => self.queue(&[b"WAITAOF", b"1", replicas, timeout_ms]).map(|()| &b"*2\r\n:1\r\n:"[..]),
        }
    }

    fn queue(&mut self, command: &[&[u8]]) -> Result<(), Error> {
        write!(self.commands, "*{}\r\n", command.len())?;
        for argument in command {
            write!(self.commands, "${}\r\n", argument.len())?;
            self.commands.extend_from_slice(argument);
            self.commands.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Sends the queued commands, and reads their replies.
    async fn send(&mut self, expected: &[Replies<'_>]) -> Result<(), Error> {
        tokio::time::timeout(TIMEOUT, self.primary.write_all(&self.commands)).await??;
        self.commands.clear();
        self.replies.clear();
        let mut start = 0;
        for Replies { header, body_size, .. } in
            expected.iter().flat_map(|run| std::iter::repeat_n(run, run.count))
        {
            loop {
                // Check partial replies too: after a short one, such as a nil, the expected bytes never arrive.
                let reply = &self.replies[start..];
                if !reply.starts_with(header) && !header.starts_with(reply) {
                    return Err(format!("unexpected reply: {:.200}", reply.escape_ascii().to_string()).into());
                }
                if reply.len() >= header.len() + body_size {
                    break;
                }
                if tokio::time::timeout(TIMEOUT, self.primary.read_buf(&mut self.replies)).await?? == 0 {
                    return Err("the primary closed the connection".into());
                }
            }
            start += header.len() + body_size;
        }
        Ok(())
    }
}
