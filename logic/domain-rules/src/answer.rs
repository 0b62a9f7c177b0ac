//! Follows the CNAME chain of one response.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Header, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData};
use hickory_proto::serialize::binary::BinDecodable;

/// In all sections together.
const MAX_RECORDS: usize = 512;
/// More than recursive resolvers follow.
const MAX_CHAIN: usize = 17;

/// The addresses of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The name of the question and its aliases, in lower case and without a final dot. There is at least one.
    pub names: Arc<[Arc<str>]>,
    /// Each with its TTL.
    pub addresses: Vec<(IpAddr, u32)>,
}

impl Answer {
    /// `None` if the message is malformed or too large, or has no address for its question.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let Header { metadata, counts } = Header::from_bytes(bytes).ok()?;
        let total: usize = [counts.answers, counts.authorities, counts.additionals]
            .map(usize::from)
            .iter()
            .sum();
        let kind = (
            metadata.message_type,
            metadata.op_code,
            metadata.response_code,
        );
        if kind != (MessageType::Response, OpCode::Query, ResponseCode::NoError)
            || counts.queries != 1
            || counts.answers == 0
            || total > MAX_RECORDS
        {
            return None;
        }
        let message = Message::from_vec(bytes).ok()?;
        let (mut name, mut names) = (message.queries.first()?.name(), Vec::new());
        for _ in 0..MAX_CHAIN {
            names.extend(text(name));
            let (mut alias, mut addresses) = (None, Vec::new());
            for record in message
                .answers
                .iter()
                .filter(|record| record.dns_class == DNSClass::IN && record.name == *name)
            {
                // A TTL with the highest bit counts as zero (RFC 2181, section 8).
                let ttl = record.ttl.cast_signed().max(0).cast_unsigned();
                match &record.data {
                    RData::CNAME(target) => alias = Some(&target.0),
                    data => addresses.extend(data.ip_addr().map(|address| (address, ttl))),
                }
            }
            let Some(alias) = alias else {
                return (!names.is_empty() && !addresses.is_empty()).then(|| Self {
                    names: names.into(),
                    addresses,
                });
            };
            name = alias;
        }
        None
    }
}

/// `None` if a label has other characters than a rule can have. With a dot in it, the name would seem to be of another domain.
fn text(name: &Name) -> Option<Arc<str>> {
    let labels: Vec<&[u8]> = name.iter().collect();
    let is_plain = !labels.is_empty()
        && labels
            .iter()
            .copied()
            .flatten()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
    is_plain.then(|| String::from_utf8_lossy(&labels.join(&b'.').to_ascii_lowercase()).into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use hickory_proto::op::Query;
    use hickory_proto::rr::rdata::CNAME;
    use hickory_proto::rr::{Record, RecordType};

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
    fn only_the_end_of_the_chain_has_addresses() {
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
        assert_eq!(
            parse("a.test", &[("a.test", "192.0.2.1"); MAX_RECORDS]),
            None
        );
    }
}
