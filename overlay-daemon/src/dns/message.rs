//! Queries, and the responses to them (RFC 1035, section 4; EDNS: RFC 6891).
//!
//! A response is built by appending records to the query's own header and question. The records'
//! names are pointers to the question, which preserves the name's case and gives each record a
//! known size. Record data in a query is never parsed.

use std::net::IpAddr;
use std::ops::Range;

use base::Protocol;
use hickory_proto::op::{self, Header, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, DecodeError};
use netlink::nft::{DNS_MARK, DNS_REPEAT_MARK};

/// The maximum query size, even over TCP.
pub const MAX_QUERY: usize = 4096;
/// The size limit of a UDP response without EDNS.
const CLASSIC_PAYLOAD: u16 = 512;
/// The maximum size of a UDP response with EDNS. It fits the minimum IPv6 MTU without
/// fragmentation.
const MAX_PAYLOAD: u16 = 1232;
/// A query has at most an SOA, an OPT and a TSIG record.
const MAX_RECORDS: usize = 3;

const HEADER_LENGTH: usize = 12;
/// The length of the fields after the name of a question.
const TYPE_AND_CLASS_LENGTH: usize = 4;
/// The length of an OPT record without options.
const OPT_LENGTH: usize = 11;

// The fields of the header.
const ID: Range<usize> = 0..2;
const HIGH_FLAGS: usize = 2;
const LOW_FLAGS: usize = 3;
const QUESTION_COUNT: Range<usize> = 4..6;
const ANSWER_COUNT: Range<usize> = 6..8;
const AUTHORITY_COUNT: Range<usize> = 8..10;
const ADDITIONAL_COUNT: Range<usize> = 10..12;

// The bits of the byte `HIGH_FLAGS`.
const RESPONSE: u8 = 0x80;
const OPCODE: u8 = 0x78;
const AUTHORITATIVE: u8 = 0x04;
const TRUNCATED: u8 = 0x02;
const RECURSION_DESIRED: u8 = 0x01;
const REPEAT_MARK: u8 = DNS_REPEAT_MARK.to_be_bytes()[0];
// The bits of the byte `LOW_FLAGS`.
const RECURSION_AVAILABLE: u8 = 0x80;
const MARK: u8 = DNS_MARK.to_be_bytes()[1];
const CODE: u8 = 0x0f;

/// A valid query with one question.
#[derive(Debug)]
pub struct Query {
    bytes: Vec<u8>,
    /// The offset in `bytes` just past the question.
    question_end: usize,
    edns: Option<Edns>,
    /// The name in lower case and without the final dot. `?` replaces a dot within a label, and
    /// bytes that are not printable.
    pub name: String,
    pub kind: RecordType,
    pub class: DNSClass,
    /// The transport that the query arrived on.
    pub protocol: Protocol,
}

#[derive(Debug)]
pub struct InvalidQuery {
    /// The error response, or `None` if the message should be dropped silently.
    pub response: Option<Vec<u8>>,
}

/// The content of an OPT record.
#[derive(Clone, Copy, Debug)]
struct Edns {
    /// The size of the largest UDP response that the client accepts.
    payload: u16,
    version: u8,
}

/// The fields between the name and the data of a record in a query.
struct RecordFields {
    kind: RecordType,
    class: u16,
    ttl: u32,
}

/// The data of a record in an answer.
#[derive(Debug)]
pub enum RecordData {
    Address(IpAddr),
    /// A name with labels of 1 to 63 bytes, without the final dot.
    Pointer(String),
    /// A zone's SOA record. The zone name is the question's name minus this many leading bytes.
    Authority(usize),
}

impl Query {
    pub fn parse(bytes: &[u8], protocol: Protocol) -> Result<Self, InvalidQuery> {
        let mut decoder = BinDecoder::new(bytes);
        // Without a header, there is no id to respond to.
        let Ok(header) = Header::read(&mut decoder) else {
            return Err(InvalidQuery { response: None });
        };
        if header.metadata.message_type == MessageType::Response {
            return Err(InvalidQuery { response: None });
        }
        let refuse_with = |code| InvalidQuery {
            response: Some(start_response(bytes, HEADER_LENGTH, code)),
        };
        if header.metadata.op_code != OpCode::Query {
            return Err(refuse_with(ResponseCode::NotImp));
        }
        let Some(query) = Self::read(bytes, &header, &mut decoder, protocol) else {
            return Err(refuse_with(ResponseCode::FormErr));
        };
        if query.edns.is_some_and(|edns| edns.version > 0) {
            return Err(InvalidQuery {
                response: Some(query.error(ResponseCode::BADVERS)),
            });
        }
        Ok(query)
    }

    /// Reads what follows the header. Returns `None` if the message is malformed, since a FORMERR
    /// response cannot carry a reason.
    fn read(
        bytes: &[u8],
        header: &Header,
        decoder: &mut BinDecoder,
        protocol: Protocol,
    ) -> Option<Self> {
        let counts = &header.counts;
        let record_count = usize::from(counts.answers)
            + usize::from(counts.authorities)
            + usize::from(counts.additionals);
        if counts.queries != 1 || record_count > MAX_RECORDS || bytes.len() > MAX_QUERY {
            return None;
        }
        let question = op::Query::read(decoder).ok()?;
        let question_end = decoder.index();
        // A compressed name would point into the header, which differs in the response.
        let name_length = uncompressed_length(question.name());
        if question_end != HEADER_LENGTH + name_length + TYPE_AND_CLASS_LENGTH {
            return None;
        }
        let mut edns = None;
        for _ in 0..record_count {
            let record = read_record(decoder).ok()?;
            if record.kind != RecordType::OPT {
                continue;
            }
            // A message has at most one OPT record, which uses class and TTL for its own values
            // (RFC 6891, section 6.1).
            if edns.is_some() {
                return None;
            }
            let [_extended_code, version, ..] = record.ttl.to_be_bytes();
            edns = Some(Edns {
                payload: record.class,
                version,
            });
        }
        Some(Self {
            bytes: bytes.to_vec(),
            question_end,
            edns,
            name: name_as_text(question.name()),
            kind: question.query_type(),
            class: question.query_class(),
            protocol,
        })
    }

    /// Whether Docker's resolver forwarded this query on behalf of a container.
    pub fn is_marked(&self) -> bool {
        self.bytes[LOW_FLAGS] & MARK != 0
    }

    /// Whether the container will resend the query from its own address if it fails. See
    /// `commands/docker-driver/src/queries.rs`.
    pub fn is_to_be_repeated(&self) -> bool {
        self.is_marked() && self.bytes[HIGH_FLAGS] & REPEAT_MARK != 0
    }

    /// Builds an authoritative response with as many records as fit. Old resolvers without TCP
    /// support use the records even if the response is truncated.
    pub fn answer(&self, records: &[RecordData]) -> Vec<u8> {
        let mut response = self.start_authoritative(ResponseCode::NoError);
        let mut limit = self.size_limit();
        if self.edns.is_some() {
            limit -= OPT_LENGTH;
        }
        let mut count = 0;
        for record in records {
            let length_before = response.len();
            record.append_to(&mut response);
            if response.len() > limit {
                response.truncate(length_before);
                // Docker's resolver would retry a marked query over TCP, which is not redirected.
                if !self.is_marked() {
                    response[HIGH_FLAGS] |= TRUNCATED;
                }
                break;
            }
            count += 1;
        }
        set_count(&mut response, ANSWER_COUNT, count);
        self.finish(response, ResponseCode::NoError)
    }

    /// Builds an authoritative negative response (RFC 2308): the name, or the requested record
    /// type, does not exist in `zone`. `zone` must be a suffix of the name.
    pub fn denial(&self, code: ResponseCode, zone: &str) -> Vec<u8> {
        let mut response = self.start_authoritative(code);
        let bytes_before_zone = self.name.len() - zone.len();
        RecordData::Authority(bytes_before_zone).append_to(&mut response);
        set_count(&mut response, AUTHORITY_COUNT, 1);
        self.finish(response, code)
    }

    /// A response without records.
    pub fn error(&self, code: ResponseCode) -> Vec<u8> {
        self.finish(start_response(&self.bytes, self.question_end, code), code)
    }

    /// Returns the query with a new id and with the mark cleared. A marked query would be
    /// redirected back to this server.
    pub fn with_id(&self, id: [u8; 2]) -> Vec<u8> {
        let mut query = self.bytes.clone();
        query[ID].copy_from_slice(&id);
        query[LOW_FLAGS] &= !MARK;
        query
    }

    /// Checks that `response` answers the query from [`Self::with_id`], and restores the client's
    /// id and letter case in it. Returns the response code, or `None` if it does not answer this
    /// query.
    pub fn adopt(&self, id: [u8; 2], response: &mut [u8]) -> Option<ResponseCode> {
        let header = response.get(..HEADER_LENGTH)?;
        let is_response = header[HIGH_FLAGS] & RESPONSE != 0;
        if header[ID] != id || !is_response {
            return None;
        }
        let code = ResponseCode::from_low(header[LOW_FLAGS] & CODE);
        // Servers omit the question from some errors.
        let is_error = !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        let is_bare_error = is_error && header[QUESTION_COUNT] == [0, 0];
        if !is_bare_error {
            let asked = &self.bytes[HEADER_LENGTH..self.question_end];
            let echoed = response.get_mut(HEADER_LENGTH..self.question_end)?;
            if !is_same_question(asked, echoed) {
                return None;
            }
            echoed.copy_from_slice(asked);
        }
        response[ID].copy_from_slice(&self.bytes[ID]);
        Some(code)
    }

    /// The size of the largest UDP response that the client accepts.
    pub fn max_udp_size(&self) -> u16 {
        match self.edns {
            Some(edns) => edns.payload.max(CLASSIC_PAYLOAD),
            None => CLASSIC_PAYLOAD,
        }
    }

    /// The header and the question of an authoritative response.
    fn start_authoritative(&self, code: ResponseCode) -> Vec<u8> {
        let mut response = start_response(&self.bytes, self.question_end, code);
        response[HIGH_FLAGS] |= AUTHORITATIVE;
        response
    }

    /// The maximum size of our own response to this query.
    fn size_limit(&self) -> usize {
        match self.protocol {
            Protocol::Udp => self.max_udp_size().min(MAX_PAYLOAD).into(),
            _ => u16::MAX.into(),
        }
    }

    /// Appends an OPT record if the query has one. The order of its fields is the wire format (RFC
    /// 6891, section 6.1.2).
    fn finish(&self, mut response: Vec<u8>, code: ResponseCode) -> Vec<u8> {
        const ROOT_NAME: u8 = 0;
        const VERSION: u8 = 0;
        const FLAGS: u16 = 0;
        const DATA_LENGTH: u16 = 0;
        if self.edns.is_some() {
            set_count(&mut response, ADDITIONAL_COUNT, 1);
            response.push(ROOT_NAME);
            response.extend(u16::from(RecordType::OPT).to_be_bytes());
            response.extend(MAX_PAYLOAD.to_be_bytes());
            response.extend([code.high(), VERSION]);
            response.extend(FLAGS.to_be_bytes());
            response.extend(DATA_LENGTH.to_be_bytes());
        }
        response
    }
}

impl RecordData {
    /// Appends the record to a response. Its name is a pointer into the question.
    fn append_to(&self, response: &mut Vec<u8>) {
        /// The bits that make an offset a pointer (RFC 1035, section 4.1.4).
        const POINTER: u16 = 0xc000;
        const TTL: u32 = 0;
        /// The five numeric SOA fields. Zero is fine because there are no secondary servers. The
        /// last field is the negative-caching TTL.
        const SOA_NUMBERS: [u8; 20] = [0; 20];
        let name_offset = match self {
            Self::Authority(skipped) => HEADER_LENGTH + skipped,
            Self::Address(_) | Self::Pointer(_) => HEADER_LENGTH,
        };
        let owner = (POINTER | name_offset as u16).to_be_bytes();
        // The order of the fields is the wire format (RFC 1035, section 4.1.3).
        let mut append = |kind: RecordType, data: &[u8]| {
            response.extend(owner);
            response.extend(u16::from(kind).to_be_bytes());
            response.extend(u16::from(DNSClass::IN).to_be_bytes());
            response.extend(TTL.to_be_bytes());
            response.extend((data.len() as u16).to_be_bytes());
            response.extend_from_slice(data);
        };
        match self {
            Self::Address(IpAddr::V4(address)) => append(RecordType::A, &address.octets()),
            Self::Address(IpAddr::V6(address)) => append(RecordType::AAAA, &address.octets()),
            Self::Pointer(name) => append(RecordType::PTR, &encode_name(name)),
            Self::Authority(_) => {
                // The zone's name doubles as its primary server and mailbox.
                let data = [&owner[..], &owner, &SOA_NUMBERS].concat();
                append(RecordType::SOA, &data);
            }
        }
    }
}

/// Reads a record of a query, and skips its name and its data.
fn read_record(decoder: &mut BinDecoder) -> Result<RecordFields, DecodeError> {
    Name::read(decoder)?;
    let kind = decoder.read_u16()?.unverified();
    let class = decoder.read_u16()?.unverified();
    let ttl = decoder.read_u32()?.unverified();
    let data_length = decoder.read_u16()?.unverified();
    decoder.read_slice(data_length.into())?;
    Ok(RecordFields {
        kind: kind.into(),
        class,
        ttl,
    })
}

/// Whether two encoded questions of equal length differ at most in the case of their names.
fn is_same_question(asked: &[u8], echoed: &[u8]) -> bool {
    let name_length = asked.len() - TYPE_AND_CLASS_LENGTH;
    let has_same_name = asked[..name_length].eq_ignore_ascii_case(&echoed[..name_length]);
    has_same_name && asked[name_length..] == echoed[name_length..]
}

/// Turns the first `length` bytes of a query (its header and optionally its question) into the
/// start of a response.
fn start_response(query: &[u8], length: usize, code: ResponseCode) -> Vec<u8> {
    let mut response = Vec::with_capacity(CLASSIC_PAYLOAD.into());
    response.extend_from_slice(&query[..length]);
    let echoed_flags = query[HIGH_FLAGS] & (OPCODE | RECURSION_DESIRED);
    response[HIGH_FLAGS] = RESPONSE | echoed_flags;
    response[LOW_FLAGS] = RECURSION_AVAILABLE | code.low();
    response[QUESTION_COUNT.start..HEADER_LENGTH].fill(0);
    if length > HEADER_LENGTH {
        set_count(&mut response, QUESTION_COUNT, 1);
    }
    response
}

fn set_count(message: &mut [u8], field: Range<usize>, count: u16) {
    message[field].copy_from_slice(&count.to_be_bytes());
}

/// The wire length of a name: a length byte before each label, and the empty root label at the end.
fn uncompressed_length(name: &Name) -> usize {
    let labels: usize = name.iter().map(|label| 1 + label.len()).sum();
    labels + 1
}

/// Encodes a name in wire format, without compression.
fn encode_name(name: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(name.len() + 2);
    for label in name.split('.') {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    // The empty root label.
    bytes.push(0);
    bytes
}

/// Formats a name as described at [`Query::name`].
fn name_as_text(name: &Name) -> String {
    let mut text = String::with_capacity(name.len());
    for label in name.iter() {
        for byte in label {
            if byte.is_ascii_graphic() && *byte != b'.' {
                text.push(char::from(byte.to_ascii_lowercase()));
            } else {
                text.push('?');
            }
        }
        text.push('.');
    }
    // Removes the final dot.
    text.pop();
    text
}
