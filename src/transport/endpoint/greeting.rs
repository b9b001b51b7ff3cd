//! The greeting: the frame that each side sends to open a link. It is empty, except that a client that knows its
//! cluster sends [that cluster's id](super::own_cluster).

use quinn::{
    Connection, ConnectionError, ReadError, ReadExactError, RecvStream, SendStream, VarInt, WriteError,
};
use starling_core::id::ClusterId;
use starling_core::wire::frame::HEADER_BYTES;

use super::own_cluster::OwnCluster;
use crate::link::CloseCode;

const EMPTY: [u8; HEADER_BYTES] = [0; HEADER_BYTES];

/// The header of a greeting that holds a cluster id.
const WITH_ID: [u8; HEADER_BYTES] = 8_u32.to_le_bytes();

const MALFORMED: &str = "the stream must begin with an empty frame, or one that holds a cluster id";

pub(super) enum GreetingError {
    /// The connection was lost.
    Lost(ConnectionError),
    /// The other side violated the protocol, or expects another cluster. This side has closed the connection.
    Violation(&'static str),
}

pub(super) async fn dialler_greeting(
    connection: &Connection,
    cluster: Option<ClusterId>,
) -> Result<(SendStream, RecvStream), GreetingError> {
    let (mut send, mut receive) = connection.open_bi().await.map_err(GreetingError::Lost)?;
    let greeting = cluster.map_or(EMPTY.to_vec(), |id| [&WITH_ID[..], &id.0.to_le_bytes()].concat());
    greet(connection, &mut send, &greeting).await?;
    if read(connection, &mut receive).await? != EMPTY {
        return Err(violation(connection, MALFORMED));
    }
    Ok((send, receive))
}

pub(super) async fn acceptor_greeting(
    connection: &Connection,
    cluster: &OwnCluster,
) -> Result<(SendStream, RecvStream), GreetingError> {
    let (mut send, mut receive) = connection.accept_bi().await.map_err(GreetingError::Lost)?;
    match read(connection, &mut receive).await? {
        EMPTY => {}
        WITH_ID => {
            let expected = ClusterId(u64::from_le_bytes(read(connection, &mut receive).await?));
            if !cluster.admit(connection, expected) {
                return Err(GreetingError::Violation("the client belongs to another cluster"));
            }
        }
        _ => return Err(violation(connection, MALFORMED)),
    }
    greet(connection, &mut send, &EMPTY).await?;
    Ok((send, receive))
}

async fn greet(connection: &Connection, send: &mut SendStream, greeting: &[u8]) -> Result<(), GreetingError> {
    match send.write_all(greeting).await {
        Ok(()) => Ok(()),
        Err(WriteError::ConnectionLost(error)) => Err(GreetingError::Lost(error)),
        Err(_) => Err(violation(connection, "the stream was stopped before the greeting")),
    }
}

async fn read<const N: usize>(
    connection: &Connection,
    receive: &mut RecvStream,
) -> Result<[u8; N], GreetingError> {
    let mut bytes = [0; N];
    match receive.read_exact(&mut bytes).await {
        Ok(()) => Ok(bytes),
        Err(ReadExactError::ReadError(ReadError::ConnectionLost(error))) => Err(GreetingError::Lost(error)),
        Err(_) => Err(violation(connection, MALFORMED)),
    }
}

fn violation(connection: &Connection, reason: &'static str) -> GreetingError {
    close(connection, CloseCode::VIOLATION, reason);
    GreetingError::Violation(reason)
}

/// Has no effect on a connection that is already closed.
pub(super) fn close(connection: &Connection, code: CloseCode, reason: &str) {
    connection.close(VarInt::from_u32(code.0), reason.as_bytes());
}
