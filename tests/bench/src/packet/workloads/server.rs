//! The endpoint of the Service. The first byte of a connection selects what it does.
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::thread::{self, JoinHandle};

use lab::Result;

use super::virtio::busy_time;
use crate::packet::{TestPath, joined};

pub const HTTP_REQUEST: &[u8] =
    b"GET /index.html HTTP/1.1\r\nHost: echo.default\r\nAccept: */*\r\nConnection: close\r\n\r\n";
pub const HTTP_BODY: usize = 1000;
/// Each [`MESSAGE`] is answered with one.
pub const POOL: u8 = b'p';
/// Each [`MEGABYTE`] is answered with a [`MESSAGE`].
pub const STREAM: u8 = b's';
/// The answer is [`busy_time`] in microseconds.
pub const TIME: u8 = b't';
pub const END: u8 = b'e';
pub const MESSAGE: usize = 100;
pub const MEGABYTE: usize = 1_000_000;
/// An A record for the name in the question (RFC 1035, section 4.1.3).
const DNS_RECORD: &[u8] = b"\xc0\x0c\0\x01\0\x01\0\0\0\x1e\0\x04\x0a\x60\0\x50";

pub struct Server([JoinHandle<io::Result<()>>; 2]);

impl Server {
    pub fn start(path: &TestPath) -> Result<Self> {
        let listener = path.to.run(|| TcpListener::bind(path.listening()))?;
        let socket = path.to.run(|| UdpSocket::bind(path.listening()))?;
        Ok(Self([
            path.far_end(move || accept(&listener)),
            path.far_end(move || resolve(&socket)),
        ]))
    }

    /// Returns after [`super::client::end`].
    pub fn wait(self) -> Result {
        self.0.into_iter().try_for_each(joined)
    }
}

fn accept(listener: &TcpListener) -> io::Result<()> {
    let response = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {HTTP_BODY}\r\nConnection: close\r\n\r\n{:HTTP_BODY$}",
        ""
    );
    loop {
        let (mut stream, _) = listener.accept()?;
        let mut request = [0; HTTP_REQUEST.len()];
        let length = stream.read(&mut request)?;
        match request[..length] {
            [POOL] => drop(thread::spawn(|| answer(stream, MESSAGE))),
            [STREAM] => drop(thread::spawn(|| answer(stream, MEGABYTE))),
            [TIME] => write!(
                stream,
                "{}",
                busy_time().map_err(io::Error::other)?.as_micros()
            )?,
            [END] => return Ok(()),
            _ => stream.write_all(response.as_bytes())?,
        }
    }
}

/// The first message confirms the connection. The error is that the client has closed it.
fn answer(mut stream: TcpStream, request_length: usize) -> io::Result<()> {
    let mut request = vec![0; request_length];
    stream.set_nodelay(true)?;
    loop {
        stream.write_all(&[0; MESSAGE])?;
        stream.read_exact(&mut request)?;
    }
}

fn resolve(socket: &UdpSocket) -> io::Result<()> {
    let mut message = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut message)?;
        if message[..length] == [END] {
            return Ok(());
        }
        // The flag of a response, and the number of records.
        (message[2], message[7]) = (message[2] | 0x80, 1);
        socket.send_to(&[&message[..length], DNS_RECORD].concat(), client)?;
    }
}
