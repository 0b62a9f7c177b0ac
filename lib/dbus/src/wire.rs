//! Encoding and decoding of D-Bus messages (D-Bus specification, "Message Format" and
//! "Marshaling").
//!
//! A message consists of a fixed header, an array of header fields, padding, and the body. Each
//! value is aligned to its size, counted from the start of the message; structures, header fields
//! and the body are aligned to 8 bytes.

/// Length in bytes of the fixed part of the header: byte order, message type, flags, version, body
/// length, serial, and length of the header fields.
pub const FIXED_HEADER_LENGTH: usize = 16;

// Message types.
const METHOD_CALL: u8 = 1;
const METHOD_RETURN: u8 = 2;
const ERROR: u8 = 3;

// Header field codes.
const PATH: u8 = 1;
const INTERFACE: u8 = 2;
const MEMBER: u8 = 3;
const ERROR_NAME: u8 = 4;
const REPLY_SERIAL: u8 = 5;
const DESTINATION: u8 = 6;
const SIGNATURE: u8 = 8;

// The first byte of a message declares its byte order.
const LITTLE_ENDIAN: u8 = b'l';
const BIG_ENDIAN: u8 = b'B';
const NO_FLAGS: u8 = 0;
const PROTOCOL_VERSION: u8 = 1;
/// Offset of the body length in the fixed header.
const BODY_LENGTH_OFFSET: usize = 4;
/// Offset of the header fields' length in the fixed header.
const FIELDS_LENGTH_OFFSET: usize = 12;
/// The alignment of 32-bit values, and so of strings and arrays, which begin with their length.
const WORD_ALIGNMENT: usize = 4;
/// The alignment of structures, header fields and the body.
const STRUCTURE_ALIGNMENT: usize = 8;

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

#[derive(Clone, Debug)]
pub enum Argument<'a> {
    /// D-Bus type `b`.
    Bool(bool),
    /// D-Bus type `i`.
    Integer(i32),
    /// D-Bus type `s`.
    String(&'a str),
    /// D-Bus type `ay`.
    Bytes(Vec<u8>),
    /// An array of structures, such as `a(sb)`. Holds the signature of the fields (`sb`) and each
    /// structure's values.
    Structures(&'a str, Vec<Vec<Argument<'a>>>),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// A string or an object path; empty if the method returns nothing, or a value of another type.
    String(String),
    Strings(Vec<String>),
    Bool(bool),
    /// The service returned an error.
    Error {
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
    for argument in arguments {
        argument.put(&mut body);
    }
    let fields = header_fields(method, arguments);

    // The fixed header, in wire order.
    let mut message = vec![LITTLE_ENDIAN, METHOD_CALL, NO_FLAGS, PROTOCOL_VERSION];
    message.extend(length(body.len()).to_le_bytes());
    message.extend(serial.to_le_bytes());
    message.extend(length(fields.len()).to_le_bytes());
    message.extend(fields);
    align(&mut message, STRUCTURE_ALIGNMENT);
    message.extend(body);
    message
}

/// Encodes the header fields of a call, which name the method and the types of the arguments.
fn header_fields(method: Method, arguments: &[Argument]) -> Vec<u8> {
    let mut fields = Vec::new();
    // The type `o` is an object path, `s` a string, and `g` a signature.
    let strings = [
        (PATH, b'o', method.path),
        (DESTINATION, b's', method.destination),
        (INTERFACE, b's', method.interface),
        (MEMBER, b's', method.member),
    ];
    for (code, value_type, value) in strings {
        begin_field(&mut fields, code, value_type);
        put_string(&mut fields, value);
    }
    if !arguments.is_empty() {
        begin_field(&mut fields, SIGNATURE, b'g');
        let signature: String = arguments.iter().map(Argument::signature).collect();
        // Unlike a string, a signature has a one-byte length prefix.
        fields.push(signature.len() as u8);
        fields.extend(signature.bytes());
        fields.push(0);
    }
    fields
}

/// Appends the start of a header field: its code, and the signature of its value (length 1, the
/// type, NUL).
fn begin_field(fields: &mut Vec<u8>, code: u8, value_type: u8) {
    align(fields, STRUCTURE_ALIGNMENT);
    fields.extend([code, 1, value_type, 0]);
}

impl Argument<'_> {
    /// The argument's D-Bus type signature.
    fn signature(&self) -> String {
        match self {
            Self::Bool(_) => "b".into(),
            Self::Integer(_) => "i".into(),
            Self::String(_) => "s".into(),
            Self::Bytes(_) => "ay".into(),
            Self::Structures(fields, _) => format!("a({fields})"),
        }
    }

    /// Appends the encoded argument to the body of a message.
    fn put(&self, bytes: &mut Vec<u8>) {
        align(bytes, WORD_ALIGNMENT);
        match self {
            Self::Bool(value) => bytes.extend(u32::from(*value).to_le_bytes()),
            Self::Integer(value) => bytes.extend(value.to_le_bytes()),
            Self::String(text) => put_string(bytes, text),
            Self::Bytes(value) => {
                bytes.extend(length(value.len()).to_le_bytes());
                bytes.extend(value);
            }
            Self::Structures(_, structures) => put_structures(bytes, structures),
        }
    }
}

/// Appends an array of structures. Its length in bytes comes first, but is known only at the end.
fn put_structures(bytes: &mut Vec<u8>, structures: &[Vec<Argument>]) {
    let length_field = bytes.len()..bytes.len() + size_of::<u32>();
    bytes.resize(length_field.end, 0);
    // The length of an array does not include the padding before its first element.
    align(bytes, STRUCTURE_ALIGNMENT);
    let start = bytes.len();
    for fields in structures {
        align(bytes, STRUCTURE_ALIGNMENT);
        for field in fields {
            field.put(bytes);
        }
    }
    let array_length = length(bytes.len() - start);
    bytes[length_field].copy_from_slice(&array_length.to_le_bytes());
}

/// Number of bytes that follow the fixed part of the header; `None` if the header is incomplete or
/// the sum overflows.
pub fn remaining_length(fixed_header: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(fixed_header);
    reader.position = BODY_LENGTH_OFFSET;
    let body_length = reader.read_length()?;
    reader.position = FIELDS_LENGTH_OFFSET;
    let fields_length = reader.read_length()?;
    let padded_fields_length = fields_length.checked_next_multiple_of(STRUCTURE_ALIGNMENT)?;
    padded_fields_length.checked_add(body_length)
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
        reader.position = FIELDS_LENGTH_OFFSET;
        let fields_end = reader.read_length()?.checked_add(FIXED_HEADER_LENGTH)?;
        while reader.position < fields_end {
            reader.align(STRUCTURE_ALIGNMENT);
            let code = *reader.take(1)?.first()?;
            let value_type = reader.read_signature()?;
            match (code, value_type.as_str()) {
                (REPLY_SERIAL, "u") => message.reply_to = Some(reader.read_u32()?),
                (ERROR_NAME, "s") => message.error_name = reader.read_string()?,
                (SIGNATURE, "g") => message.signature = reader.read_signature()?,
                // The other fields are read only to skip them.
                (_, "s" | "o") => reader.read_string().map(drop)?,
                (_, "g") => reader.read_signature().map(drop)?,
                (_, "u") => reader.read_u32().map(drop)?,
                _ => return None,
            }
        }
        reader.align(STRUCTURE_ALIGNMENT);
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
        // Only the first value of the body is decoded.
        let first_type = self.signature.bytes().next();
        match (self.message_type, first_type) {
            (METHOD_RETURN, Some(b'b')) => Some(Reply::Bool(reader.read_u32()? != 0)),
            (METHOD_RETURN, Some(b's' | b'o')) => reader.read_string().map(Reply::String),
            (METHOD_RETURN, _) if self.signature == "as" => {
                reader.read_strings().map(Reply::Strings)
            }
            (METHOD_RETURN, _) => Some(Reply::String(String::new())),
            (ERROR, _) => Some(Reply::Error {
                name: self.error_name,
                message: match first_type {
                    Some(b's') => reader.read_string()?,
                    _ => String::new(),
                },
            }),
            _ => None,
        }
    }
}

/// Reads values in the sender's byte order. Each read advances the position, and returns `None` if
/// the value is cut off or malformed.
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
            is_big_endian: bytes.first() == Some(&BIG_ENDIAN),
        }
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let end = self.position.checked_add(count)?;
        let taken = self.bytes.get(self.position..end)?;
        self.position = end;
        Some(taken)
    }

    fn align(&mut self, boundary: usize) {
        self.position = self.position.next_multiple_of(boundary);
    }

    fn read_u32(&mut self) -> Option<u32> {
        self.align(WORD_ALIGNMENT);
        let bytes = *self.take(size_of::<u32>())?.first_chunk()?;
        if self.is_big_endian {
            Some(u32::from_be_bytes(bytes))
        } else {
            Some(u32::from_le_bytes(bytes))
        }
    }

    /// Reads the length prefix of a string or array, in bytes.
    fn read_length(&mut self) -> Option<usize> {
        usize::try_from(self.read_u32()?).ok()
    }

    fn read_string(&mut self) -> Option<String> {
        let length = self.read_length()?;
        self.read_nul_terminated(length)
    }

    fn read_strings(&mut self) -> Option<Vec<String>> {
        let length = self.read_length()?;
        let end = self.position.checked_add(length)?;
        let mut strings = Vec::new();
        while self.position < end {
            strings.push(self.read_string()?);
        }
        Some(strings)
    }

    fn read_signature(&mut self) -> Option<String> {
        let length = *self.take(1)?.first()?;
        self.read_nul_terminated(length.into())
    }

    /// Reads `length` bytes of UTF-8, followed by a NUL byte that `length` does not count.
    fn read_nul_terminated(&mut self, length: usize) -> Option<String> {
        let text = String::from_utf8(self.take(length)?.to_vec()).ok()?;
        self.take(1)?;
        Some(text)
    }
}

fn put_string(bytes: &mut Vec<u8>, text: &str) {
    align(bytes, WORD_ALIGNMENT);
    bytes.extend(length(text.len()).to_le_bytes());
    bytes.extend(text.as_bytes());
    bytes.push(0);
}

/// Pads with zeros up to a multiple of `boundary`.
fn align(bytes: &mut Vec<u8>, boundary: usize) {
    bytes.resize(bytes.len().next_multiple_of(boundary), 0);
}

/// Converts a length for encoding. On overflow it saturates, and the bus rejects the message.
fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: Method = Method {
        destination: "org.example.X",
        path: "/x",
        interface: "org.example.X",
        member: "Do",
    };
    const STRING_SIGNATURE: [u8; 7] = [SIGNATURE, 1, b'g', 0, 1, b's', 0];
    const BOOL_SIGNATURE: [u8; 7] = [SIGNATURE, 1, b'g', 0, 1, b'b', 0];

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
        let signature = [SIGNATURE, 1, b'g', 0, 2, b'a', b's', 0];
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
