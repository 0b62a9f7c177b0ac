//! Minimal D-Bus client: calls methods over the system bus (D-Bus specification 0.43, "Message
//! Protocol" and "Authentication Protocol").

mod wire;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use self::wire::Message;
pub use self::wire::{Argument, Method, Reply};

/// The system bus's default address.
const SOCKET: &str = "/run/dbus/system_bus_socket";
/// Timeout for each read and write on the socket.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a message in bytes, from the specification.
const MAX_MESSAGE_LENGTH: usize = 1 << 27;

/// A connection to the system bus.
#[derive(Debug)]
pub struct Bus {
    stream: BufReader<UnixStream>,
    /// Serial number of the last call, used to match its reply.
    serial: u32,
}

impl Bus {
    /// Connects and authenticates. Returns `None` if no system bus is running.
    ///
    /// # Errors
    /// When the bus refuses the connection or does not reply.
    pub fn connect() -> io::Result<Option<Self>> {
        let no_bus = [io::ErrorKind::NotFound, io::ErrorKind::ConnectionRefused];
        let stream = match UnixStream::connect(SOCKET) {
            Ok(stream) => stream,
            Err(error) if no_bus.contains(&error.kind()) => return Ok(None),
            Err(error) => return Err(error),
        };
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        let mut bus = Self {
            stream: BufReader::new(stream),
            serial: 0,
        };
        bus.authenticate()?;
        // The bus requires this call before any other. We don't need the reply, which is the
        // connection's unique name.
        bus.call(Method::of_bus("Hello"), &[])?;
        Ok(Some(bus))
    }

    /// Changes how long [`Self::call`] waits for a reply.
    ///
    /// # Errors
    /// If `timeout` is zero.
    pub fn set_reply_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        self.stream.get_ref().set_read_timeout(Some(timeout))
    }

    /// Whether a service with this bus name is running.
    ///
    /// # Errors
    /// When the bus does not reply.
    pub fn has_owner(&mut self, name: &str) -> io::Result<bool> {
        let reply = self.call(Method::of_bus("NameHasOwner"), &[Argument::String(name)])?;
        Ok(reply == Reply::Bool(true))
    }

    /// Calls a method and waits for the reply. An error returned by the service is a
    /// [`Reply::Error`].
    ///
    /// # Errors
    /// If no reply arrives, or the reply is malformed.
    pub fn call(&mut self, method: Method, arguments: &[Argument]) -> io::Result<Reply> {
        self.serial += 1;
        self.send(&wire::method_call(self.serial, method, arguments))?;
        loop {
            let message = self.receive()?;
            // Skip signals, such as `NameAcquired`.
            if message.reply_to == Some(self.serial) {
                return message
                    .into_reply()
                    .ok_or_else(|| invalid_data("malformed D-Bus reply"));
            }
        }
    }

    /// Uses the EXTERNAL mechanism: the bus reads the user id from the socket's credentials.
    fn authenticate(&mut self) -> io::Result<()> {
        // All three commands are sent at once, after the NUL byte with which a connection begins.
        // The bus answers `AUTH` with `DATA`, the empty `DATA` with `OK`, and `BEGIN` not at all.
        self.send(b"\0AUTH EXTERNAL\r\nDATA\r\nBEGIN\r\n")?;
        loop {
            let mut line = String::new();
            self.stream.read_line(&mut line)?;
            match line.split_whitespace().next() {
                Some("DATA") => {}
                Some("OK") => return Ok(()),
                _ => {
                    return Err(invalid_data(&format!(
                        "D-Bus authentication failed: {line:?}"
                    )));
                }
            }
        }
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Reads one message. The fixed part of the header comes first and gives the length of the
    /// rest.
    fn receive(&mut self) -> io::Result<Message> {
        let mut bytes = vec![0; wire::FIXED_HEADER_LENGTH];
        self.stream.read_exact(&mut bytes)?;
        let remaining = wire::remaining_length(&bytes)
            .filter(|remaining| *remaining <= MAX_MESSAGE_LENGTH)
            .ok_or_else(|| invalid_data("D-Bus message with an invalid length"))?;
        bytes.resize(wire::FIXED_HEADER_LENGTH + remaining, 0);
        self.stream
            .read_exact(&mut bytes[wire::FIXED_HEADER_LENGTH..])?;
        Message::parse(&bytes).ok_or_else(|| invalid_data("malformed D-Bus message"))
    }
}

impl<'a> Method<'a> {
    /// A method of the bus daemon.
    fn of_bus(member: &'a str) -> Self {
        Self {
            destination: "org.freedesktop.DBus",
            path: "/org/freedesktop/DBus",
            interface: "org.freedesktop.DBus",
            member,
        }
    }
}

fn invalid_data(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
