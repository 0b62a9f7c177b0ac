//! Queries, and the responses to them (RFC 1035, section 4; EDNS: RFC 6891).
//!
//! A response is the query's own header and question with appended records, whose names point to the question. This echoes the case of
//! the name, and gives each record a known size. The data of a query's records is never parsed.

use std::net::IpAddr;

use base::Protocol;
use hickory_proto::op::{self, Header, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use netlink::nft::{DNS_MARK, DNS_REPEAT_MARK};

/// The size limit of a query, also with TCP.
pub const MAX_QUERY: usize = 4096;
const HEADER: usize = 12;
/// The size limit of a UDP response without EDNS.
const CLASSIC_PAYLOAD: u16 = 512;
/// The same with EDNS. Such a datagram is not fragmented with the minimum MTU of IPv6.
const MAX_PAYLOAD: u16 = 1232;
const OPT_LENGTH: usize = 11;
/// A query has at most an SOA, an OPT and a TSIG record.
const MAX_RECORDS: usize = 3;

/// Bits of the third byte of the header.
const RESPONSE: u8 = 0x80;
const OPCODE: u8 = 0x78;
const AUTHORITATIVE: u8 = 0x04;
const TRUNCATED: u8 = 0x02;
const RECURSION_DESIRED: u8 = 0x01;
/// Bits of the fourth byte.
const RECURSION_AVAILABLE: u8 = 0x80;
const MARK: u8 = DNS_MARK.to_be_bytes()[1];
const CODE: u8 = 0x0f;

/// A valid query with one question.
#[derive(Debug)]
pub struct Query {
    bytes: Vec<u8>,
    question_end: usize,
    edns: Option<Edns>,
    /// In lower case and without the final dot. `?` replaces a dot within a label, and bytes that are not printable.
    pub name: String,
    pub kind: RecordType,
    pub class: DNSClass,
    pub protocol: Protocol,
}

#[derive(Clone, Copy, Debug)]
struct Edns {
    payload: u16,
    version: u8,
}

/// The data of a record in an answer.
#[derive(Debug)]
pub enum Data {
    Address(IpAddr),
    /// A name with labels of 1 to 63 bytes, without the final dot.
    Pointer(String),
    /// The SOA record of the zone whose name is that of the question without this number of bytes at its start.
    Authority(usize),
}

impl Query {
    /// The error is the response, if the message deserves one.
    pub fn parse(bytes: &[u8], protocol: Protocol) -> Result<Self, Option<Vec<u8>>> {
        let mut decoder = BinDecoder::new(bytes);
        let header = Header::read(&mut decoder).map_err(|_| None)?;
        if header.metadata.message_type == MessageType::Response {
            return Err(None);
        }
        if header.metadata.op_code != OpCode::Query {
            return Err(Some(start_response(bytes, HEADER, ResponseCode::NotImp)));
        }
        let query = Self::read(bytes, &header, &mut decoder, protocol)
            .ok_or_else(|| Some(start_response(bytes, HEADER, ResponseCode::FormErr)))?;
        if query.edns.is_some_and(|edns| edns.version > 0) {
            return Err(Some(query.error(ResponseCode::BADVERS)));
        }
        Ok(query)
    }

    fn read(
        bytes: &[u8],
        header: &Header,
        decoder: &mut BinDecoder,
        protocol: Protocol,
    ) -> Option<Self> {
        let counts = &header.counts;
        let records = [counts.answers, counts.authorities, counts.additionals];
        let records = records.into_iter().map(usize::from).sum();
        if counts.queries != 1 || records > MAX_RECORDS || bytes.len() > MAX_QUERY {
            return None;
        }
        let question = op::Query::read(decoder).ok()?;
        let question_end = decoder.index();
        // A compressed name would point into the header, which differs in the response.
        let labels: usize = question.name().iter().map(|label| 1 + label.len()).sum();
        if question_end != HEADER + labels + 5 {
            return None;
        }
        let mut edns = None;
        for _ in 0..records {
            Name::read(decoder).ok()?;
            let fields = decoder.read_slice(10).ok()?.unverified();
            let number = |at: usize| u16::from_be_bytes([fields[at], fields[at + 1]]);
            decoder.read_slice(number(8).into()).ok()?;
            let found = Edns {
                payload: number(2),
                version: fields[5],
            };
            if RecordType::from(number(0)) == RecordType::OPT && edns.replace(found).is_some() {
                return None;
            }
        }
        Some(Self {
            bytes: bytes.to_vec(),
            question_end,
            edns,
            name: text(question.name()),
            kind: question.query_type(),
            class: question.query_class(),
            protocol,
        })
    }

    /// Whether a container has sent it to Docker's resolver.
    pub fn is_marked(&self) -> bool {
        self.bytes[3] & MARK != 0
    }

    /// Whether the container repeats it from its own address after a failure: see `commands/docker-driver/src/queries.rs`.
    pub fn is_to_be_repeated(&self) -> bool {
        self.is_marked() && self.bytes[2] & DNS_REPEAT_MARK.to_be_bytes()[0] != 0
    }

    /// An authoritative response with as many of the records as fit. Old resolvers without TCP use those of a truncated response.
    pub fn answer(&self, records: &[Data]) -> Vec<u8> {
        let mut response = self.start_authoritative(ResponseCode::NoError);
        let limit = self.size_limit() - self.edns.map_or(0, |_| OPT_LENGTH);
        let mut count = 0_u16;
        for record in records {
            let length = response.len();
            record.append_to(&mut response);
            if response.len() > limit {
                response.truncate(length);
                // Docker's resolver would repeat a marked query by TCP, which is not redirected.
                if !self.is_marked() {
                    response[2] |= TRUNCATED;
                }
                break;
            }
            count += 1;
        }
        response[6..8].copy_from_slice(&count.to_be_bytes());
        self.finish(response, ResponseCode::NoError)
    }

    /// An authoritative response that the name, or a record of the type, does not exist in `zone`, which is the end of the name (RFC 2308).
    pub fn denial(&self, code: ResponseCode, zone: &str) -> Vec<u8> {
        let mut response = self.start_authoritative(code);
        Data::Authority(self.name.len() - zone.len()).append_to(&mut response);
        response[9] = 1;
        self.finish(response, code)
    }

    /// A response without records.
    pub fn error(&self, code: ResponseCode) -> Vec<u8> {
        self.finish(start_response(&self.bytes, self.question_end, code), code)
    }

    /// The query with another id, and without the mark, which would redirect it to this server again.
    pub fn with_id(&self, id: [u8; 2]) -> Vec<u8> {
        let mut query = [&id, &self.bytes[2..]].concat();
        query[3] &= !MARK;
        query
    }

    /// Checks that a server responds to [`Self::with_id`], and restores the client's id and spelling. Returns the response code.
    pub fn adopt(&self, id: [u8; 2], response: &mut [u8]) -> Option<ResponseCode> {
        let header = response.get(..HEADER)?;
        if header[..2] != id || header[2] & RESPONSE == 0 {
            return None;
        }
        let code = ResponseCode::from_low(header[3] & CODE);
        // Servers omit the question from some errors.
        let is_bare_error = header[4..6] == [0, 0]
            && !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        if !is_bare_error {
            let asked = &self.bytes[HEADER..self.question_end];
            let echoed = response.get_mut(HEADER..self.question_end)?;
            let (name, kind_and_class) = asked.split_at(asked.len() - 4);
            if !echoed[..name.len()].eq_ignore_ascii_case(name) || !echoed.ends_with(kind_and_class)
            {
                return None;
            }
            echoed.copy_from_slice(asked);
        }
        response[..2].copy_from_slice(&self.bytes[..2]);
        Some(code)
    }

    /// The size of the largest UDP response that the client accepts.
    pub fn payload(&self) -> u16 {
        self.edns
            .map_or(0, |edns| edns.payload)
            .max(CLASSIC_PAYLOAD)
    }

    fn start_authoritative(&self, code: ResponseCode) -> Vec<u8> {
        let mut response = start_response(&self.bytes, self.question_end, code);
        response[2] |= AUTHORITATIVE;
        response
    }

    fn size_limit(&self) -> usize {
        match self.protocol {
            Protocol::Udp => self.payload().min(MAX_PAYLOAD).into(),
            _ => u16::MAX.into(),
        }
    }

    /// Appends an OPT record if the query has one.
    fn finish(&self, mut response: Vec<u8>, code: ResponseCode) -> Vec<u8> {
        if self.edns.is_some() {
            response[11] = 1;
            response.push(0);
            response.extend(u16::from(RecordType::OPT).to_be_bytes());
            response.extend(MAX_PAYLOAD.to_be_bytes());
            response.extend([code.high(), 0, 0, 0, 0, 0]);
        }
        response
    }
}

impl Data {
    fn append_to(&self, response: &mut Vec<u8>) {
        const POINTER: u16 = 0xc000;
        const TTL: u32 = 0;
        let skipped = match self {
            Self::Authority(skipped) => *skipped,
            _ => 0,
        };
        let owner = (POINTER | (HEADER + skipped) as u16).to_be_bytes();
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
            Self::Pointer(name) => {
                let labels = name.split('.').chain([""]);
                let labels =
                    labels.flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
                append(RecordType::PTR, &labels.collect::<Vec<_>>());
            }
            // The zone is its own server and mailbox. No server copies it, and the last number, 0, is the TTL of a denial.
            Self::Authority(_) => append(RecordType::SOA, &[&owner[..], &owner, &[0; 20]].concat()),
        }
    }
}

/// The first `length` bytes of a query as a response: its header, with or without its question.
fn start_response(query: &[u8], length: usize, code: ResponseCode) -> Vec<u8> {
    let mut response = Vec::with_capacity(CLASSIC_PAYLOAD.into());
    response.extend_from_slice(&query[..length]);
    response[2] = RESPONSE | query[2] & (OPCODE | RECURSION_DESIRED);
    response[3] = RECURSION_AVAILABLE | code.low();
    response[4..HEADER].fill(0);
    response[5] = u8::from(length > HEADER);
    response
}

fn text(name: &Name) -> String {
    let mut text = String::with_capacity(name.len());
    for label in name.iter() {
        text.extend(label.iter().map(|byte| match byte {
            b'.' | ..=b' ' | 0x7f.. => '?',
            _ => char::from(byte.to_ascii_lowercase()),
        }));
        text.push('.');
    }
    text.pop();
    text
}
