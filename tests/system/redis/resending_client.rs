//! A client that resends pipelines by the rules of go-redis 9, with its default options except for the timeout.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const RESENDS_MAX: usize = 3;
const RETRIED_CODES: [&str; 6] =
    ["TRYAGAIN", "LOADING", "CLUSTERDOWN", "MASTERDOWN", "NOREPLICAS", "READONLY"];

/// Sends inline commands whose replies are single lines, and returns the replies to the last attempt. It resends
/// all commands if they time out as a whole, or if the first reply asks for a retry.
pub(super) fn run_pipeline(url: &str, commands: &[String], timeout: Duration) -> Option<Vec<String>> {
    let is_retried =
        |reply: &String| RETRIED_CODES.iter().any(|code| reply.starts_with(&format!("-{code} ")));
    let mut replies = None;
    for _ in 0..=RESENDS_MAX {
        replies = attempt(url, commands, Instant::now() + timeout);
        if replies.as_ref().is_some_and(|replies| !is_retried(&replies[0])) {
            break;
        }
    }
    replies
}

fn attempt(url: &str, commands: &[String], deadline: Instant) -> Option<Vec<String>> {
    let stream = TcpStream::connect(url.strip_prefix("redis://")?).ok()?;
    (&stream).write_all((commands.join("\r\n") + "\r\n").as_bytes()).ok()?;
    let mut lines = BufReader::new(&stream).lines();
    let receive = |_| {
        stream.set_read_timeout(Some(deadline.checked_duration_since(Instant::now())?)).ok()?;
        lines.next()?.ok()
    };
    commands.iter().map(receive).collect()
}
