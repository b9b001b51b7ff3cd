//! A minimal pipelining client for Valkey. Like `valkey-benchmark -P`, it sends a batch of commands with one
//! write and then reads all replies.
//!
//! A write is acknowledged once the primary alone has synced it. Replication is asynchronous, so a failover
//! can lose acknowledged writes. A get reads only the primary.

use std::io::Write;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Dataset, key_name};
use crate::Error;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Valkey {
    primary: TcpStream,
    data: Dataset,
    commands: Vec<u8>,
    replies: Vec<u8>,
}

impl Valkey {
    pub(super) async fn open(port: u16, data: Dataset) -> Result<Valkey, Error> {
        let mut client = Valkey::connect(port, data).await?;
        client.set(&[0]).await?;
        // Both replicas must have synced the write to their logs.
        client.queue(&[b"WAITAOF", b"1", b"2", b"1000"])?;
        client.send(1, b"*2\r\n:1\r\n:2\r\n", 0).await?;
        Ok(client)
    }

    pub(super) async fn connect_again(&self) -> Result<Valkey, Error> {
        Valkey::connect(self.primary.peer_addr()?.port(), self.data).await
    }

    async fn connect(port: u16, data: Dataset) -> Result<Valkey, Error> {
        let primary = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        primary.set_nodelay(true)?;
        Ok(Valkey { primary, data, commands: Vec::new(), replies: Vec::new() })
    }

    pub(super) async fn set(&mut self, keys: &[u32]) -> Result<(), Error> {
        for key in keys {
            self.queue(&[b"SET", &key_name(*key), &self.data.random_value()])?;
        }
        self.send(keys.len(), b"+OK\r\n", 0).await
    }

    pub(super) async fn get(&mut self, keys: &[u32]) -> Result<(), Error> {
        for key in keys {
            self.queue(&[b"GET", &key_name(*key)])?;
        }
        let size = self.data.value_size;
        self.send(keys.len(), format!("${size}\r\n").as_bytes(), size + "\r\n".len()).await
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

    /// Sends the `count` queued commands. Each reply must be `header` followed by `body_size` more bytes.
    async fn send(&mut self, count: usize, header: &[u8], body_size: usize) -> Result<(), Error> {
        tokio::time::timeout(TIMEOUT, self.primary.write_all(&self.commands)).await??;
        self.commands.clear();
        self.replies.clear();
        let size = header.len() + body_size;
        while self.replies.len() < count * size {
            if tokio::time::timeout(TIMEOUT, self.primary.read_buf(&mut self.replies)).await?? == 0 {
                return Err("the primary closed the connection".into());
            }
            // Check partial replies too: after a short one, such as a nil, the expected bytes never arrive.
            let is_wrong = |reply: &[u8]| !reply.starts_with(header) && !header.starts_with(reply);
            if let Some(wrong) = self.replies.chunks(size).position(is_wrong) {
                let rest = self.replies[wrong * size..].escape_ascii().to_string();
                return Err(format!("unexpected reply: {rest:.200}").into());
            }
        }
        Ok(())
    }
}
