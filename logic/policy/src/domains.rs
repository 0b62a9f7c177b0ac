//! The `domainNames` of an egress rule.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use crate::names::StableHash;
use crate::problem::Reason;

/// The maximum lengths of a name and of a label (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;
const MAX_LABEL: usize = 63;

/// The bit of a [number](Domains::expired_number) that is set for an expired answer.
const EXPIRED_BIT: u64 = 1;

/// One rule's names and wildcards. They are kept in hash sets because a pod's DNS answer is held up
/// while each of its rules is searched, and a tree would cost a cache miss per comparison.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domains {
    /// An even number that identifies this list in the kernel.
    #[serde(skip)]
    number: u64,
    #[serde(serialize_with = "sorted")]
    names: HashSet<String>,
    /// The wildcards without their `*.`.
    #[serde(serialize_with = "sorted")]
    below: HashSet<String>,
}

impl Domains {
    /// Validates patterns like `example.com` and `*.example.com`. Ignores case and a final dot.
    ///
    /// # Errors
    /// Fails if the API doesn't allow one of the patterns.
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Result<Self, Reason> {
        let mut names = HashSet::new();
        let mut below = HashSet::new();
        let mut hash = StableHash::new("d");
        for pattern in patterns {
            let validate = |name: &str| {
                domain_name(name).ok_or_else(|| Reason::DomainName(pattern.to_owned()))
            };
            if let Some(parent) = pattern.strip_prefix("*.") {
                below.insert(validate(parent)?);
            } else {
                names.insert(validate(pattern)?);
            }
            hash.add(pattern);
        }
        Ok(Self {
            // The shift leaves room for `EXPIRED_BIT`.
            number: hash.finish() << 1,
            names,
            below,
        })
    }

    /// Whether one of the names is listed, or is below a wildcard. The names must be in lower case,
    /// without a final dot.
    pub fn match_any(&self, names: &[Arc<str>]) -> bool {
        names.iter().any(|name| {
            let mut parents = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
            self.names.contains(&**name) || parents.any(|parent| self.below.contains(parent))
        })
    }

    /// The number that identifies this list in the kernel's grants while their DNS answers are
    /// valid.
    pub fn valid_number(&self) -> u64 {
        self.number
    }

    /// The number used in a grant whose DNS answer has expired. It differs from the valid number
    /// because only established connections may use such a grant.
    pub fn expired_number(&self) -> u64 {
        self.number | EXPIRED_BIT
    }

    /// Whether the number of a grant is an [expired number](Self::expired_number).
    pub fn is_expired(number: u64) -> bool {
        number & EXPIRED_BIT != 0
    }
}

/// Serializes names in alphabetical order, so that equal lists have the same JSON.
fn sorted<S: Serializer>(names: &HashSet<String>, serializer: S) -> Result<S::Ok, S::Error> {
    BTreeSet::from_iter(names).serialize(serializer)
}

/// Lowercases a domain name and strips its trailing dot. Returns `None` if it isn't valid in a
/// rule.
pub fn domain_name(text: &str) -> Option<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=MAX_LABEL).contains(&label.len())
            // The standard's pattern has the range `A-z` for the first character, which includes
            // `_`.
            && !label.starts_with('-')
            && !label.ends_with(['-', '_'])
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_valid = name.len() <= MAX_NAME && name.contains('.') && name.split('.').all(is_label);
    is_valid.then(|| name.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_has_the_names_in_order() -> Result<(), Reason> {
        let names = Vec::from_iter(('a'..='z').map(|letter| format!("{letter}.test")));
        let wildcards = Vec::from_iter(names.iter().map(|name| format!("*.{name}")));
        let domains = Domains::new(names.iter().chain(&wildcards).rev().map(String::as_str))?;
        assert_eq!(json!(domains), json!({"names": names, "below": names}));
        Ok(())
    }

    #[test]
    fn wildcard_matches_whole_labels() -> Result<(), Reason> {
        let domains = Domains::new(["*.Git.test.", "_a_b.example.test"])?;
        for (name, matches) in [
            ("a.git.test", true),
            ("_a.b.git.test", true),
            ("_a_b.example.test", true),
            ("git.test", false),
            ("digit.test", false),
            ("a.git.test.org", false),
            ("c._a_b.example.test", false),
        ] {
            assert_eq!(domains.match_any(&[name.into()]), matches, "{name}");
        }
        for pattern in [
            "",
            "*",
            "*.com",
            "com",
            "a.*.com",
            "*a.b.com",
            "a..com",
            "-a.com",
            "a.com..",
            "bücher.test",
            "https://a.com",
        ] {
            assert_eq!(
                Domains::new([pattern]),
                Err(Reason::DomainName(pattern.into()))
            );
        }
        Ok(())
    }
}
