//! Reads the names and addresses in one DNS response, by following the CNAME chain from its
//! question.
//!
//! The messages come from the network, so a damaged message is not a daemon error: anything
//! unreadable yields `None` and grants nothing.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Header, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

/// Records in the answer section beyond this limit are ignored.
const MAX_RECORDS: usize = 512;
/// The maximum number of names in a CNAME chain: more than recursive resolvers follow.
const MAX_CHAIN: usize = 17;

/// The addresses of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The queried name and its aliases, in lower case and without a trailing dot. Never empty.
    pub names: Arc<[Arc<str>]>,
    /// The addresses at the end of the chain, each with its TTL in seconds.
    pub addresses: Vec<(IpAddr, u32)>,
}

struct AnswerRecord {
    owner: Name,
    ttl: u32,
    data: RecordData,
}

enum RecordData {
    Address(IpAddr),
    Alias(Name),
    /// Another type or class, or damaged data.
    Other,
}

impl Answer {
    /// Reads a response; `None` if it is malformed, or has no address for its question.
    ///
    /// The message is decoded record by record, to accept what clients accept: glibc, musl and Go
    /// don't validate anything after the answer section, and musl uses the records that precede a
    /// damaged or truncated one.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut decoder = BinDecoder::new(bytes);
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        let is_success = metadata.message_type == MessageType::Response
            && metadata.op_code == OpCode::Query
            && metadata.response_code == ResponseCode::NoError;
        if !is_success || counts.queries != 1 {
            return None;
        }
        let question = Query::read(&mut decoder).ok()?;
        let count = usize::from(counts.answers).min(MAX_RECORDS);
        let mut records = Vec::new();
        for _ in 0..count {
            let Some(record) = AnswerRecord::read(&mut decoder) else {
                break;
            };
            records.push(record);
        }
        Self::follow(question.name(), &records)
    }

    /// Follows the CNAME chain from `name` and returns the addresses at its end. `None` if there
    /// are no addresses, if no name in the chain could appear in a rule, or if the chain is too
    /// long.
    fn follow<'a>(mut name: &'a Name, records: &'a [AnswerRecord]) -> Option<Self> {
        let mut names = Vec::new();
        for _ in 0..MAX_CHAIN {
            if let Some(text) = plain_text(name) {
                names.push(text);
            }
            let mut alias = None;
            let mut addresses = Vec::new();
            for record in records.iter().filter(|record| record.owner == *name) {
                match &record.data {
                    RecordData::Alias(target) => alias = Some(target),
                    RecordData::Address(address) => addresses.push((*address, record.ttl)),
                    RecordData::Other => {}
                }
            }
            let Some(alias) = alias else {
                if names.is_empty() || addresses.is_empty() {
                    return None;
                }
                return Some(Self {
                    names: names.into(),
                    addresses,
                });
            };
            name = alias;
        }
        None
    }
}

impl AnswerRecord {
    /// Reads the next record; `None` if its end cannot be found (RFC 1035, section 4.1.3).
    fn read(decoder: &mut BinDecoder) -> Option<Self> {
        let owner = Name::read(decoder).ok()?;
        let kind = RecordType::from(decoder.read_u16().ok()?.unverified());
        let class = DNSClass::from(decoder.read_u16().ok()?.unverified());
        // A TTL with the top bit set counts as zero (RFC 2181, section 8).
        let ttl = decoder.read_i32().ok()?.unverified().max(0).cast_unsigned();
        let length = decoder.read_u16().ok()?.unverified();
        let start = u16::try_from(decoder.index()).ok()?;
        let bytes = decoder.read_slice(length.into()).ok()?.unverified();
        let data = match (class, kind) {
            (DNSClass::IN, RecordType::A) => address::<4>(bytes),
            (DNSClass::IN, RecordType::AAAA) => address::<16>(bytes),
            (DNSClass::IN, RecordType::CNAME) => alias(decoder.clone(start), decoder.index()),
            _ => None,
        };
        Some(Self {
            owner,
            ttl,
            data: data.unwrap_or(RecordData::Other),
        })
    }
}

/// The address in the data of an A or AAAA record; `None` if the data has another length.
fn address<const LENGTH: usize>(bytes: &[u8]) -> Option<RecordData>
where
    IpAddr: From<[u8; LENGTH]>,
{
    let octets: [u8; LENGTH] = bytes.try_into().ok()?;
    Some(RecordData::Address(octets.into()))
}

/// The target of a CNAME record, whose data the decoder points to; `None` if the name is damaged or
/// reaches beyond `end`, the position of the next record.
fn alias(mut decoder: BinDecoder, end: usize) -> Option<RecordData> {
    let target = Name::read(&mut decoder).ok()?;
    (decoder.index() <= end).then_some(RecordData::Alias(target))
}

/// The name in lower case and without a trailing dot; `None` if a label contains characters that
/// rules don't allow. In particular, a dot inside a label would make the name appear to belong to
/// another domain.
fn plain_text(name: &Name) -> Option<Arc<str>> {
    let labels: Vec<&[u8]> = name.iter().collect();
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    if labels.is_empty() || !labels.iter().all(|label| label.iter().all(is_allowed)) {
        return None;
    }
    let bytes = labels.join(&b'.').to_ascii_lowercase();
    Some(String::from_utf8_lossy(&bytes).into())
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Message;
    use hickory_proto::rr::rdata::CNAME;
    use hickory_proto::rr::{RData, Record};

    use super::*;

    /// Each record is a name with an address or an alias. A comma stands for a dot within a label.
    fn parse(question: &str, records: &[(&str, &str)]) -> Option<String> {
        let name = |text: &str| {
            Name::from_labels(
                text.split('.')
                    .map(|label| label.replace(',', ".").into_bytes()),
            )
            .unwrap()
        };
        let record = |owner, data: &str| {
            Record::from_rdata(
                name(owner),
                5,
                data.parse::<IpAddr>()
                    .map_or_else(|_| RData::CNAME(CNAME(name(data))), RData::from),
            )
        };
        let mut message = Message::response(1, OpCode::Query);
        message.add_query(Query::query(name(question), RecordType::A));
        message.add_answers(records.iter().map(|(owner, data)| record(*owner, data)));
        message.add_additional(record(question, "192.0.2.99"));
        let Answer { names, addresses } = Answer::parse(&message.to_vec().unwrap())?;
        Some(format!("{} {addresses:?}", names.join(" ")))
    }

    #[test]
    fn addresses_are_taken_only_from_the_end_of_the_cname_chain() {
        let shuffled = [
            ("c.test", "192.0.2.1"),
            ("other.test", "192.0.2.2"),
            ("*.test", "C.test"),
            ("a.test", "*.test"),
            ("a.test", "192.0.2.3"),
        ];
        assert_eq!(
            parse("A.Test", &shuffled).unwrap(),
            "a.test c.test [(192.0.2.1, 5)]"
        );
        assert_eq!(
            parse("a.test", &[("a.test", "b.test"), ("b.test", "a.test")]),
            None
        );
        assert_eq!(parse("a.test", &[("b.test", "192.0.2.1")]), None);
        assert_eq!(parse("a,git.test", &[("a,git.test", "192.0.2.1")]), None);
        let long = parse("a.test", &[("a.test", "192.0.2.1"); 2 * MAX_RECORDS]);
        assert_eq!(long.unwrap().matches("192.0.2.1").count(), MAX_RECORDS);
    }

    /// The last bytes of the addresses in a response for `a.test` with these counts and records.
    fn hosts(answers: u8, additionals: u8, records: &[&[u8]]) -> Vec<u8> {
        let header = [0, 1, 0x81, 0x80, 0, 1, 0, answers, 0, 0, 0, additionals];
        let question = b"\x01a\x04test\0\0\x01\0\x01";
        let message = [&header[..], question, &records.concat()].concat();
        let addresses = Answer::parse(&message).map_or(Vec::new(), |answer| answer.addresses);
        let host = |address: IpAddr| address.to_string().rsplit('.').next()?.parse().ok();
        addresses
            .iter()
            .filter_map(|(address, _)| host(*address))
            .collect()
    }

    fn record(kind: RecordType, data: &[u8]) -> Vec<u8> {
        let [high, low] = u16::from(kind).to_be_bytes();
        let length = u8::try_from(data.len()).unwrap();
        [&[0xc0, 12, high, low, 0, 1, 0, 0, 0, 5, 0, length], data].concat()
    }

    #[test]
    fn damaged_and_truncated_records_do_not_hide_valid_ones() {
        let [first, second] = [1, 2].map(|host| record(RecordType::A, &[192, 0, 2, host]));
        for length in 0..second.len() {
            assert_eq!(hosts(2, 0, &[&first, &second[..length]]), [1], "{length}");
            assert_eq!(hosts(1, 1, &[&first, &second[..length]]), [1], "{length}");
        }
        for kind in [
            RecordType::A,
            RecordType::AAAA,
            RecordType::CNAME,
            RecordType::HTTPS,
            RecordType::OPT,
        ] {
            let damaged = record(kind, &[9, 9, 9]);
            assert_eq!(hosts(3, 0, &[&first, &damaged, &second]), [1, 2], "{kind}");
            assert_eq!(hosts(1, 2, &[&first, &damaged, &second]), [1], "{kind}");
        }
        let pointer_to_itself = [0xc0, 24 + 16];
        assert_eq!(hosts(3, 0, &[&first, &pointer_to_itself, &second]), [1]);
        // The text of a record is never taken for a record.
        assert_eq!(hosts(2, 0, &[&record(RecordType::TXT, &first)]), [0; 0]);
    }
}
