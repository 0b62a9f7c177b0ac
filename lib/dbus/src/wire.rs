//! Encoding and decoding of D-Bus messages (D-Bus specification, "Message Format" and "Marshaling").

/// Length in bytes of the fixed part of the header: byte order, message type, flags, version, body length, serial, and
/// length of the header fields.
pub const FIXED_HEADER_LENGTH: usize = 16;

const METHOD_CALL: u8 = 1;
const METHOD_RETURN: u8 = 2;
const ERROR: u8 = 3;
/// Header fields: code and type signature.
const PATH: (u8, u8) = (1, b'o');
const INTERFACE: (u8, u8) = (2, b's');
const MEMBER: (u8, u8) = (3, b's');
const ERROR_NAME: u8 = 4;
const REPLY_SERIAL: u8 = 5;
const DESTINATION: (u8, u8) = (6, b's');
const SIGNATURE: (u8, u8) = (8, b'g');

/// A method of an object on the bus.
#[derive(Clone, Copy, Debug)]
pub struct Method<'a> {
    /// Bus name of the service, such as `org.fedoraproject.FirewallD1`.
    pub destination: &'a str,
    /// Object path.
    pub path: &'a str,
    /// Interface that declares the method.
    pub interface: &'a str,
    /// Name of the method.
    pub member: &'a str,
}

/// An argument of a call.
#[derive(Clone, Debug)]
pub enum Argument<'a> {
    /// `b`.
    Bool(bool),
    /// `i`.
    Integer(i32),
    /// `s`.
    String(&'a str),
    /// `ay`.
    Bytes(Vec<u8>),
    /// An array of structures, such as `a(sb)`: the signature of their fields, and the fields of each one.
    Structures(&'a str, Vec<Vec<Argument<'a>>>),
}

/// The reply to a method call.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// A string or an object path; empty if the method returns nothing, or a value of another type.
    String(String),
    /// An array of strings.
    Strings(Vec<String>),
    /// A boolean.
    Bool(bool),
    /// The service returned an error.
    Error {
        /// D-Bus error name.
        name: String,
        /// Error message; may be empty.
        message: String,
    },
}

/// A received message.
#[derive(Debug, Default)]
pub struct Message {
    message_type: u8,
    /// Serial number of the call that this message replies to.
    pub reply_to: Option<u32>,
    error_name: String,
    signature: String,
    body: Vec<u8>,
    is_big_endian: bool,
}

/// Encodes a method call in little-endian byte order.
pub fn method_call(serial: u32, method: Method, arguments: &[Argument]) -> Vec<u8> {
    let mut body = Vec::new();
    arguments
        .iter()
        .for_each(|argument| argument.put(&mut body));
    let mut fields = Vec::new();
    let strings = [
        (PATH, method.path),
        (DESTINATION, method.destination),
        (INTERFACE, method.interface),
        (MEMBER, method.member),
    ];
    for ((code, signature), value) in strings {
        align(&mut fields, 8);
        fields.extend([code, 1, signature, 0]);
        put_string(&mut fields, value);
    }
    if !arguments.is_empty() {
        align(&mut fields, 8);
        fields.extend([SIGNATURE.0, 1, SIGNATURE.1, 0]);
        let signature: String = arguments.iter().map(Argument::signature).collect();
        fields.push(length(signature.len()).to_le_bytes()[0]);
        fields.extend(signature.bytes());
        fields.push(0);
    }
    let mut message = vec![b'l', METHOD_CALL, 0, 1];
    for number in [length(body.len()), serial, length(fields.len())] {
        message.extend(number.to_le_bytes());
    }
    message.extend(fields);
    align(&mut message, 8);
    message.extend(body);
    message
}

impl Argument<'_> {
    fn signature(&self) -> String {
        match self {
            Self::Bool(_) => "b".into(),
            Self::Integer(_) => "i".into(),
            Self::String(_) => "s".into(),
            Self::Bytes(_) => "ay".into(),
            Self::Structures(fields, _) => format!("a({fields})"),
        }
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        align(bytes, 4);
        match self {
            Self::Bool(value) => bytes.extend(u32::from(*value).to_le_bytes()),
            Self::Integer(value) => bytes.extend(value.to_le_bytes()),
            Self::String(text) => put_string(bytes, text),
            Self::Bytes(value) => {
                bytes.extend(length(value.len()).to_le_bytes());
                bytes.extend(value);
            }
            Self::Structures(_, structures) => {
                // The length of an array does not include the padding before its first element.
                let position = bytes.len();
                bytes.extend([0; 4]);
                align(bytes, 8);
                let start = bytes.len();
                for fields in structures {
                    align(bytes, 8);
                    fields.iter().for_each(|field| field.put(bytes));
                }
                let size = length(bytes.len() - start);
                bytes[position..position + 4].copy_from_slice(&size.to_le_bytes());
            }
        }
    }
}

/// Number of bytes that follow the fixed part of the header.
pub fn remaining_length(fixed_header: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(fixed_header);
    reader.skip(4)?;
    let body = reader.u32()?;
    reader.skip(4)?;
    let fields = reader.u32()?;
    let fields = usize::try_from(fields).ok()?.checked_next_multiple_of(8)?;
    fields.checked_add(usize::try_from(body).ok()?)
}

impl Message {
    /// Decodes a complete message; `None` if it is malformed.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let mut message = Self {
            message_type: *bytes.get(1)?,
            is_big_endian: reader.is_big_endian,
            ..Self::default()
        };
        reader.skip(12)?;
        let end = usize::try_from(reader.u32()?)
            .ok()?
            .checked_add(FIXED_HEADER_LENGTH)?;
        while reader.position < end {
            reader.align(8);
            let code = *reader.take(1)?.first()?;
            match (code, reader.signature()?.as_str()) {
                (REPLY_SERIAL, "u") => message.reply_to = Some(reader.u32()?),
                (ERROR_NAME, "s") => message.error_name = reader.string()?,
                (code, "g") if code == SIGNATURE.0 => message.signature = reader.signature()?,
                (_, "s" | "o") => reader.string().map(drop)?,
                (_, "g") => reader.signature().map(drop)?,
                (_, "u") => reader.u32().map(drop)?,
                _ => return None,
            }
        }
        reader.align(8);
        message.body = bytes.get(reader.position..)?.to_vec();
        Some(message)
    }

    /// The reply that this message carries; `None` if it is not a reply, or is malformed.
    pub fn into_reply(self) -> Option<Reply> {
        let mut reader = Reader {
            bytes: &self.body,
            position: 0,
            is_big_endian: self.is_big_endian,
        };
        match (self.message_type, self.signature.bytes().next()) {
            (METHOD_RETURN, Some(b'b')) => Some(Reply::Bool(reader.u32()? != 0)),
            (METHOD_RETURN, Some(b's' | b'o')) => reader.string().map(Reply::String),
            (METHOD_RETURN, _) if self.signature == "as" => reader.strings().map(Reply::Strings),
            (METHOD_RETURN, _) => Some(Reply::String(String::new())),
            (ERROR, signature) => Some(Reply::Error {
                name: self.error_name,
                message: match signature {
                    Some(b's') => reader.string()?,
                    _ => String::new(),
                },
            }),
            _ => None,
        }
    }
}

/// Reads values in the sender's byte order.
struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
    is_big_endian: bool,
}

impl<'a> Reader<'a> {
    /// Reads a message from its start; the first byte declares the byte order.
    fn new(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            position: 0,
            is_big_endian: bytes.first() == Some(&b'B'),
        }
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let end = self.position.checked_add(count)?;
        let taken = self.bytes.get(self.position..end)?;
        self.position = end;
        Some(taken)
    }

    fn skip(&mut self, count: usize) -> Option<()> {
        self.take(count).map(drop)
    }

    fn align(&mut self, boundary: usize) {
        self.position = self.position.next_multiple_of(boundary);
    }

    fn u32(&mut self) -> Option<u32> {
        self.align(4);
        let bytes = self.take(4)?.try_into().ok()?;
        Some(match self.is_big_endian {
            true => u32::from_be_bytes(bytes),
            false => u32::from_le_bytes(bytes),
        })
    }

    fn string(&mut self) -> Option<String> {
        let length = usize::try_from(self.u32()?).ok()?;
        self.nul_terminated(length)
    }

    fn strings(&mut self) -> Option<Vec<String>> {
        let length = usize::try_from(self.u32()?).ok()?;
        let end = self.position.checked_add(length)?;
        let mut strings = Vec::new();
        while self.position < end {
            strings.push(self.string()?);
        }
        Some(strings)
    }

    fn signature(&mut self) -> Option<String> {
        let length = *self.take(1)?.first()?;
        self.nul_terminated(length.into())
    }

    /// `length` bytes of UTF-8, followed by a NUL byte that `length` does not count.
    fn nul_terminated(&mut self, length: usize) -> Option<String> {
        let text = String::from_utf8(self.take(length)?.to_vec()).ok()?;
        self.skip(1)?;
        Some(text)
    }
}

fn put_string(bytes: &mut Vec<u8>, text: &str) {
    align(bytes, 4);
    bytes.extend(length(text.len()).to_le_bytes());
    bytes.extend(text.as_bytes());
    bytes.push(0);
}

fn align(bytes: &mut Vec<u8>, boundary: usize) {
    bytes.resize(bytes.len().next_multiple_of(boundary), 0);
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const METHOD: Method = Method {
        destination: "org.example.X",
        path: "/x",
        interface: "org.example.X",
        member: "Do",
    };
    const STRING_SIGNATURE: [u8; 7] = [SIGNATURE.0, 1, b'g', 0, 1, b's', 0];
    const BOOL_SIGNATURE: [u8; 7] = [SIGNATURE.0, 1, b'g', 0, 1, b'b', 0];

    #[test]
    fn encoded_call_has_the_declared_length_and_signature() {
        for arguments in [&[][..], &["a"], &["four", "seven77"]] {
            let arguments: Vec<_> = arguments.iter().copied().map(Argument::String).collect();
            let bytes = method_call(7, METHOD, &arguments);
            assert_eq!(
                remaining_length(&bytes[..FIXED_HEADER_LENGTH]),
                Some(bytes.len() - FIXED_HEADER_LENGTH)
            );
            let message = Message::parse(&bytes).unwrap();
            assert_eq!(message.signature, "s".repeat(arguments.len()));
            assert_eq!(message.into_reply(), None, "a call is not a reply");
        }
    }

    #[test]
    fn replies_are_decoded_in_both_byte_orders() {
        for is_big_endian in [false, true] {
            let (string, bool_): (&[u8], &[u8]) = match is_big_endian {
                true => (b"\0\0\0\x02ok\0", &[0, 0, 0, 1]),
                false => (b"\x02\0\0\0ok\0", &[1, 0, 0, 0]),
            };
            let error = Reply::Error {
                name: String::new(),
                message: "ok".to_owned(),
            };
            for (message_type, signature, body, expected) in [
                (
                    METHOD_RETURN,
                    STRING_SIGNATURE,
                    string,
                    Reply::String("ok".to_owned()),
                ),
                (METHOD_RETURN, BOOL_SIGNATURE, bool_, Reply::Bool(true)),
                (ERROR, STRING_SIGNATURE, string, error),
            ] {
                let bytes = reply(is_big_endian, message_type, &signature, body);
                assert_eq!(
                    remaining_length(&bytes[..FIXED_HEADER_LENGTH]),
                    Some(bytes.len() - FIXED_HEADER_LENGTH)
                );
                let message = Message::parse(&bytes).unwrap();
                assert_eq!(message.reply_to, Some(7));
                assert_eq!(message.into_reply(), Some(expected));
            }
        }
    }

    #[test]
    fn arrays_of_strings_are_decoded() {
        let signature = [SIGNATURE.0, 1, b'g', 0, 2, b'a', b's', 0];
        let body = b"\x0e\0\0\0\x02\0\0\0ok\0\0\x01\0\0\0a\0";
        let message = Message::parse(&reply(false, METHOD_RETURN, &signature, body)).unwrap();
        assert_eq!(
            message.into_reply(),
            Some(Reply::Strings(vec!["ok".into(), "a".into()]))
        );
    }

    #[test]
    fn malformed_messages_do_not_panic() {
        let bytes = reply(false, METHOD_RETURN, &STRING_SIGNATURE, b"\x02\0\0\0ok\0");
        for end in 0..bytes.len() {
            let truncated = Message::parse(&bytes[..end]).and_then(Message::into_reply);
            assert!(!matches!(truncated, Some(Reply::Bool(_))));
        }
        for position in 0..bytes.len() {
            for value in [0, 1, 0x7f, 0xff] {
                let mut changed = bytes.clone();
                changed[position] = value;
                let _ = remaining_length(&changed);
                drop(Message::parse(&changed).and_then(Message::into_reply));
            }
        }
    }

    /// Encodes a reply to the call with serial number 7.
    fn reply(is_big_endian: bool, message_type: u8, signature: &[u8], body: &[u8]) -> Vec<u8> {
        let number = |number: usize| match is_big_endian {
            true => length(number).to_be_bytes(),
            false => length(number).to_le_bytes(),
        };
        let byte_order = if is_big_endian { b'B' } else { b'l' };
        let mut bytes = vec![byte_order, message_type, 0, 1];
        bytes.extend(number(body.len()));
        bytes.extend(number(1));
        bytes.extend(number(signature.len() + 8));
        bytes.extend([REPLY_SERIAL, 1, b'u', 0]);
        bytes.extend(number(7));
        bytes.extend(signature);
        align(&mut bytes, 8);
        bytes.extend(body);
        bytes
    }
}
