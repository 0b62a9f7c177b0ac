//! MAC addresses.

use std::fmt;
use std::str::FromStr;

/// A 48-bit MAC address, displayed as six pairs of lower-case hex digits separated by colons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Mac([u8; 6]);

impl Mac {
    /// The bytes in transmission order.
    pub fn bytes(self) -> [u8; 6] {
        self.0
    }

    /// Whether this is a multicast address (IEEE 802, clause 8.2), which an interface cannot have.
    pub fn is_multicast(self) -> bool {
        self.0[0] & 1 == 1
    }
}

impl From<[u8; 6]> for Mac {
    fn from(bytes: [u8; 6]) -> Self {
        Self(bytes)
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a MAC address such as \"0a:58:0a:16:00:05\"")]
pub struct ParseMacError;

impl FromStr for Mac {
    type Err = ParseMacError;

    /// Accepts pairs of hex digits separated by `:` or `-`, or groups of four separated by `.`, as
    /// Go does.
    fn from_str(text: &str) -> Result<Self, ParseMacError> {
        const DIGITS: usize = 12;
        let separator = if text.contains('.') {
            '.'
        } else if text.contains('-') {
            '-'
        } else {
            ':'
        };
        let group_length = if separator == '.' { 4 } else { 2 };
        let is_group = |group: &str| {
            group.len() == group_length && group.bytes().all(|digit| digit.is_ascii_hexdigit())
        };
        let groups: Vec<&str> = text.split(separator).collect();
        if groups.len() * group_length != DIGITS || !groups.iter().all(|group| is_group(group)) {
            return Err(ParseMacError);
        }
        let number = u64::from_str_radix(&groups.concat(), 16).map_err(|_| ParseMacError)?;
        let [_, _, bytes @ ..] = number.to_be_bytes();
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_is_parsed_and_formatted() {
        let mac: Mac = "0A:58:0a:16:00:05".parse().unwrap();
        assert_eq!(mac.to_string(), "0a:58:0a:16:00:05");
        assert_eq!("0a-58-0a-16-00-05".parse::<Mac>(), Ok(mac));
        assert_eq!("0a58.0a16.0005".parse::<Mac>(), Ok(mac));
        for wrong in [
            "",
            "0a:58:0a:16:00",
            "0a:58:0a:16:00:05:06",
            "0a:58:0a:16:00:0g",
            "+a:58:0a:16:00:05",
            "0a58.0a16.00",
            "0a58.0a16.0005.",
        ] {
            assert_eq!(wrong.parse::<Mac>(), Err(ParseMacError), "{wrong}");
        }
    }

    #[test]
    fn lowest_bit_of_the_first_byte_means_multicast() {
        assert!(Mac::from([1, 0, 0x5e, 0, 0, 1]).is_multicast());
        assert!(!Mac::from([2, 0, 0, 0, 0, 1]).is_multicast());
    }
}
