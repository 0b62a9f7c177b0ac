//! DNS over TCP: each message is prefixed with its length (RFC 1035, section 4.2.2).

use std::io::{self, ErrorKind};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Reads one message. Fails if it is longer than `max_length`.
pub async fn read(connection: &mut TcpStream, max_length: usize) -> io::Result<Vec<u8>> {
    let length = usize::from(connection.read_u16().await?);
    if length > max_length {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    connection.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes one message with its length, in one call.
pub async fn write(connection: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| ErrorKind::InvalidInput)?;
    connection
        .write_all(&[&length.to_be_bytes(), message].concat())
        .await
}
