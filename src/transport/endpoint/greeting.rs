//! The greeting: an empty frame that each side sends to open a link.

use quinn::{
    Connection, ConnectionError, ReadError, ReadExactError, RecvStream, SendStream, VarInt, WriteError,
};
use starling_core::wire::frame::HEADER_BYTES;

use crate::link::CloseCode;

/// The first frame in each direction: an empty one.
const GREETING: [u8; HEADER_BYTES] = [0; HEADER_BYTES];

pub(super) enum GreetingError {
    /// The connection was lost.
    Lost(ConnectionError),
    /// The other side violated the protocol. This side has closed the connection.
    Violation(&'static str),
}

pub(super) async fn dialler_greeting(
    connection: &Connection,
) -> Result<(SendStream, RecvStream), GreetingError> {
    let (mut send, mut receive) = connection.open_bi().await.map_err(GreetingError::Lost)?;
    greet(connection, &mut send).await?;
    expect_greeting(connection, &mut receive).await?;
    Ok((send, receive))
}

pub(super) async fn acceptor_greeting(
    connection: &Connection,
) -> Result<(SendStream, RecvStream), GreetingError> {
    let (mut send, mut receive) = connection.accept_bi().await.map_err(GreetingError::Lost)?;
    expect_greeting(connection, &mut receive).await?;
    greet(connection, &mut send).await?;
    Ok((send, receive))
}

async fn greet(connection: &Connection, send: &mut SendStream) -> Result<(), GreetingError> {
    match send.write_all(&GREETING).await {
        Ok(()) => Ok(()),
        Err(WriteError::ConnectionLost(error)) => Err(GreetingError::Lost(error)),
        Err(_) => Err(violation(connection, "the stream was stopped before the greeting")),
    }
}

async fn expect_greeting(connection: &Connection, receive: &mut RecvStream) -> Result<(), GreetingError> {
    let mut greeting = [0xff; HEADER_BYTES];
    match receive.read_exact(&mut greeting).await {
        Ok(()) if greeting == GREETING => Ok(()),
        Err(ReadExactError::ReadError(ReadError::ConnectionLost(error))) => Err(GreetingError::Lost(error)),
        _ => Err(violation(connection, "the stream must begin with an empty frame")),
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
