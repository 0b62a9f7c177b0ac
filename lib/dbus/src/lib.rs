//! A blocking client for the D-Bus system bus (D-Bus specification 0.43, "Message Protocol" and
//! "Authentication Protocol").
//!
//! zbus encodes and decodes the messages. We handle the socket ourselves, because a zbus connection
//! needs an asynchronous runtime, and would wait forever for a bus that hangs during
//! authentication.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde::Serialize;
use zbus::message::{PrimaryHeader, Type};
use zbus::{DynamicType, Message};

/// The system bus's default address.
const SOCKET: &str = "/run/dbus/system_bus_socket";
/// Timeout for each read and write on the socket.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// The length of the fixed-size start of a message's header. The size of the remaining message is
/// computed from these bytes.
const FIXED_HEADER_LENGTH: usize = 16;

/// A method of an object on the bus.
#[derive(Clone, Copy, Debug)]
pub struct Method<'a> {
    /// Bus name of the service, such as `org.fedoraproject.FirewallD1`.
    pub destination: &'a str,
    pub path: &'a str,
    /// Interface that declares the method.
    pub interface: &'a str,
    pub member: &'a str,
}

/// A method's arguments: `()`, a single value, or a tuple.
pub trait Arguments: Serialize + DynamicType {}

impl<T: Serialize + DynamicType> Arguments for T {}

#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// A string or an object path.
    String(String),
    Strings(Vec<String>),
    Bool(bool),
    /// No value, or a value of another type.
    Other,
    /// The service returned an error.
    Error {
        /// The error's description, which may be empty.
        message: String,
    },
}

/// A connection to the system bus.
#[derive(Debug)]
pub struct Bus {
    stream: BufReader<UnixStream>,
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
        };
        bus.authenticate()?;
        // The bus requires this call before any other. We don't need the reply, which is the
        // connection's unique name.
        bus.call(Method::of_bus("Hello"), &())?;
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
        let reply = self.call(Method::of_bus("NameHasOwner"), &name)?;
        Ok(reply == Reply::Bool(true))
    }

    /// Calls a method and waits for the reply. An error returned by the service is a
    /// [`Reply::Error`].
    ///
    /// # Errors
    /// If no reply arrives, or the reply is malformed.
    pub fn call(&mut self, method: Method, arguments: &impl Arguments) -> io::Result<Reply> {
        let call = Message::method_call(method.path, method.member)
            .destination(method.destination)
            .interface(method.interface)
            .build(arguments)
            .map_err(io::Error::other)?;
        self.exchange(&call)
    }

    fn exchange(&mut self, call: &Message) -> io::Result<Reply> {
        self.send(call.data())?;
        loop {
            let message = self.receive()?;
            // Skip signals, such as `NameAcquired`.
            if message.header().reply_serial() == Some(call.primary_header().serial_num()) {
                return Reply::of(&message).map_err(io::Error::other);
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
                    return Err(io::Error::other(format!(
                        "D-Bus authentication failed: {line:?}"
                    )));
                }
            }
        }
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    fn receive(&mut self) -> io::Result<Message> {
        let mut bytes = vec![0; FIXED_HEADER_LENGTH];
        self.stream.read_exact(&mut bytes)?;
        let (_, length) = PrimaryHeader::parse_with_len(&bytes).map_err(io::Error::other)?;
        bytes.resize(length, 0);
        self.stream.read_exact(&mut bytes[FIXED_HEADER_LENGTH..])?;
        Message::from_parts(bytes, &mut Vec::new()).map_err(io::Error::other)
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

impl Reply {
    fn of(message: &Message) -> zbus::Result<Self> {
        let body = message.body();
        if message.message_type() == Type::Error {
            let message = body.deserialize_ignore_signature().unwrap_or_default();
            return Ok(Self::Error { message });
        }
        match body.signature().to_string().as_str() {
            "s" | "o" => body.deserialize_ignore_signature().map(Self::String),
            "as" => body.deserialize_ignore_signature().map(Self::Strings),
            "b" => body.deserialize_ignore_signature().map(Self::Bool),
            _ => Ok(Self::Other),
        }
    }
}

#[cfg(test)]
mod tests {
    use zbus::ObjectPath;

    use super::*;

    /// Makes a method call on a fake bus. The bus first sends an unrelated signal, and then the
    /// reply built by `answer`.
    fn reply(answer: impl Fn(&Message) -> zbus::Result<Message>) -> Reply {
        let (own, mut other) = UnixStream::pair().unwrap();
        let call = Message::method_call("/x", "Do").build(&()).unwrap();
        let signal = Message::signal("/x", "org.example.X", "Done").build(&"signal");
        for message in [signal, answer(&call)] {
            other.write_all(message.unwrap().data()).unwrap();
        }
        let stream = BufReader::new(own);
        Bus { stream }.exchange(&call).unwrap()
    }

    fn returned(value: &impl Arguments) -> Reply {
        reply(|call| Message::method_return(&call.header()).build(value))
    }

    #[test]
    fn values_are_decoded_by_their_type() {
        let path = ObjectPath::try_from("/zone/1").unwrap();
        assert_eq!(returned(&path), Reply::String("/zone/1".into()));
        assert_eq!(returned(&"ok"), Reply::String("ok".into()));
        assert_eq!(returned(&vec!["a"]), Reply::Strings(vec!["a".into()]));
        assert_eq!(returned(&true), Reply::Bool(true));
        assert_eq!(returned(&()), Reply::Other);
    }

    #[test]
    fn error_has_the_message_of_the_service() {
        let refusal = reply(|call| Message::error(&call.header(), "org.example.No").build(&"no"));
        let message = "no".to_owned();
        assert_eq!(refusal, Reply::Error { message });
    }
}
