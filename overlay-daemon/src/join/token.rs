//! The text of a token: a prefix that secret scanners can recognise, then its fields and a checksum
//! in base64url.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use node_api::config::PublicAddress;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The number is the version of the format.
const PREFIX: &str = "heddle1_";
const MAX_LENGTH: usize = 512;
/// One per address family.
const MAX_ADDRESSES: usize = 2;

/// The first half of the SHA-256 of the issuer's public key.
pub(super) type Fingerprint = [u8; 16];
/// Proves that a node has a token.
pub(super) type TokenSecret = [u8; 16];
/// What the issuer stores in place of a [`TokenSecret`].
pub(super) type SecretHash = [u8; 32];

/// The permission to join a cluster. The order of the fields is the format of the token's text.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) port: u16,
    pub(super) fingerprint: Fingerprint,
    pub(super) secret: TokenSecret,
    /// In seconds since the epoch. Only used in error messages: the issuer's clock decides expiry.
    pub(super) expires: u64,
    /// See [`cluster_tag`].
    pub(super) cluster_tag: [u8; 4],
    /// The issuer's public address or DNS name. If set, it is encoded after the other fields.
    #[serde(skip)]
    pub(super) public: Option<PublicAddress>,
}

/// The text is not a token. The message does not repeat it, because most of it may be the secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    #[error(
        "this is not a token (tokens begin with {PREFIX}): run `heddle token create` on a node of the cluster to get one"
    )]
    Prefix,
    /// A character was replaced, as word processors do with hyphens.
    #[error("the token contains {0:?} (U+{code:04X}), which is not valid in a token: copy it again, as plain text", code = u32::from(*.0))]
    Character(char),
    /// The text after the prefix is invalid.
    #[error("the token is mistyped or incomplete: copy it again")]
    Damaged,
}

impl Token {
    /// The name in `heddle token list`.
    pub fn id(&self) -> String {
        id(&secret_hash(&self.secret))
    }

    /// Whether the issuer had one of these gossip keys when it created the token.
    pub fn is_for_cluster_with<'a>(&self, mut keys: impl Iterator<Item = &'a str>) -> bool {
        keys.any(|key| cluster_tag(&self.secret, key) == self.cluster_tag)
    }

    /// Encodes the token as text, including the secret.
    pub(super) fn encode(&self) -> postcard::Result<String> {
        let mut bytes = postcard::to_allocvec(self)?;
        if let Some(public) = &self.public {
            bytes.extend(public.to_string().into_bytes());
        }

        bytes.extend(checksum(&bytes));
        Ok(format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes)))
    }
}

impl FromStr for Token {
    type Err = InvalidToken;

    /// Ignores what pasting adds around or inside a token: quotes, line breaks, email quote
    /// markers, or the rest of a command. The checksum shows where the token ends.
    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let (_, rest) = text.split_once(PREFIX).ok_or(InvalidToken::Prefix)?;
        let mut encoded = String::new();
        for piece in rest.split(|character| !is_base64url(character)) {
            encoded += piece;
            if let Some(token) = decode(&encoded) {
                return Ok(token);
            }
        }
        let inner = rest.trim_end_matches(|character| !is_base64url(character));
        let foreign = inner
            .chars()
            .find(|character| !character.is_ascii() && !character.is_whitespace());
        Err(foreign.map_or(InvalidToken::Damaged, InvalidToken::Character))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token {}", self.id())
    }
}

fn is_base64url(character: char) -> bool {
    character.is_ascii_alphanumeric() || ['-', '_'].contains(&character)
}

/// Decodes the text after the prefix. `None` for any defect: the caller tries a longer text, or
/// reports a damaged token.
fn decode(encoded: &str) -> Option<Token> {
    if encoded.len() > MAX_LENGTH {
        return None;
    }
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let (fields, sum) = bytes.split_last_chunk()?;
    if *sum != checksum(fields) {
        return None;
    }
    decode_fields(fields)
}

/// Decodes the bytes before the checksum: the fields, and then the public address as text, if there
/// is one. `None` if they are malformed.
pub(super) fn decode_fields(fields: &[u8]) -> Option<Token> {
    let (mut token, rest) = postcard::take_from_bytes::<Token>(fields).ok()?;
    if !rest.is_empty() {
        token.public = Some(str::from_utf8(rest).ok()?.parse().ok()?);
    }
    (1..=MAX_ADDRESSES)
        .contains(&token.addresses.len())
        .then_some(token)
}

fn checksum(fields: &[u8]) -> [u8; 4] {
    digest("checksum", &[fields])
}

pub(super) fn fingerprint(public_key: &[u8]) -> Fingerprint {
    digest("fingerprint", &[public_key])
}

pub(super) fn secret_hash(secret: &TokenSecret) -> SecretHash {
    digest("secret", &[secret])
}

/// Lets a node that has the gossip key recognise its own cluster's token without asking the issuer,
/// even after the token has expired.
pub(super) fn cluster_tag(secret: &TokenSecret, key: &str) -> [u8; 4] {
    digest("cluster", &[secret, key.as_bytes()])
}

/// The name of a token: the first four bytes of its hash, in hexadecimal.
pub(super) fn id(hash: &SecretHash) -> String {
    hex::encode(&hash[..4])
}

/// The first `N` bytes of the SHA-256 of `parts`. `purpose` is hashed too, for domain separation.
fn digest<const N: usize>(purpose: &str, parts: &[&[u8]]) -> [u8; N] {
    let mut hasher = Sha256::new_with_prefix(format!("heddle token {purpose}\0"));
    for part in parts {
        hasher.update(part);
    }
    let hash = hasher.finalize();
    std::array::from_fn(|index| hash[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Token {
        Token {
            addresses: vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()],
            port: 7946,
            fingerprint: [1; 16],
            secret: [2; 16],
            expires: 1_800_000_000,
            cluster_tag: [3; 4],
            public: "home.example".parse().ok(),
        }
    }

    #[test]
    fn pasted_token_is_accepted() {
        let text = example().encode().unwrap();
        let (start, end) = text.split_at(71);
        for pasted in [
            format!("\"{text}\""),
            format!("“{text}”."),
            format!("`{text}`"),
            format!("\u{feff}\n{text}\u{a0}"),
            format!("{start}\r\n  {end}"),
            format!("> {start}\n> {end}\n> Regards"),
            format!("{start}\u{200b}{end}"),
            format!("HEDDLE_TOKEN='{text}'"),
            format!("echo {text} | sudo heddle join -"),
        ] {
            assert_eq!(pasted.parse(), Ok(example()), "{pasted}");
        }
    }

    #[test]
    fn replaced_character_is_named() {
        let mut text = example().encode().unwrap();
        text.replace_range(30..32, "–");
        let error = text.parse::<Token>().unwrap_err().to_string();
        assert!(error.contains("'–' (U+2013)"), "{error}");
    }

    #[test]
    fn each_mistyped_or_missing_character_is_noticed() {
        let token = example();
        let text = token.encode().unwrap();
        assert_eq!(format!(" {text}\r\n").parse(), Ok(token));
        for at in 0..text.len() {
            let (before, after) = (&text[..at], &text[at + 1..]);
            let other = if text[at..].starts_with('A') {
                'B'
            } else {
                'A'
            };
            for wrong in [
                format!("{before}{other}{after}"),
                format!("{before}{after}"),
                before.into(),
            ] {
                assert!(wrong.parse::<Token>().is_err(), "{wrong}");
            }
        }
    }
}
