//! `CNI_ARGS`, parsed as the reference does (`types.LoadArgs`).

use std::collections::BTreeMap;

use crate::{Code, Error, Result, networks};

/// The value of `CNI_ARGS`, not yet parsed: plugins that do not use it must accept any value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CniArgs(String);

impl CniArgs {
    pub fn new(raw: impl Into<String>) -> Self {
        CniArgs(raw.into())
    }

    pub fn raw(&self) -> &str {
        &self.0
    }

    /// The value of the last pair with this key. Unlike `parse`, this does not fail for malformed
    /// or unknown pairs.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.values(key).last()
    }

    /// The values of all pairs with this key.
    pub fn values<'a>(&'a self, key: &str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.split(';');
        pairs.filter_map(move |pair| pair.strip_prefix(key)?.strip_prefix('='))
    }

    /// Parses `K=V;K=V` and returns the pairs whose keys are in `known`. Keys are case-sensitive;
    /// if a key is repeated, the last value wins.
    ///
    /// # Errors
    /// Code 4 if a pair does not contain exactly one `=` (a trailing `;` is therefore an error), or
    /// if a key is not in `known` and `IgnoreUnknown` is not `1` or `true`.
    pub fn parse(&self, known: &[&str]) -> Result<BTreeMap<String, String>> {
        let invalid = |msg: String| Error::new(Code::InvalidEnvironment, msg);
        let mut found = BTreeMap::new();
        let mut unknown = Vec::new();
        let mut ignore_unknown = false;
        if self.0.is_empty() {
            return Ok(found);
        }
        for pair in self.0.split(';') {
            let (key, value) = pair
                .split_once('=')
                .filter(|(_, value)| !value.contains('='))
                .ok_or_else(|| invalid(format!("ARGS: invalid pair {pair:?}")))?;
            if key == "IgnoreUnknown" {
                ignore_unknown = match value.to_ascii_lowercase().as_str() {
                    "1" | "true" => true,
                    "0" | "false" => false,
                    other => {
                        return Err(invalid(format!(
                            "ARGS: error parsing value of pair {pair:?}: boolean unmarshal error: invalid input {other}"
                        )));
                    }
                };
            } else if known.contains(&key) {
                found.insert(key.to_owned(), value.to_owned());
            } else if key != networks::ARGUMENT {
                unknown.push(pair);
            }
        }
        if !unknown.is_empty() && !ignore_unknown {
            return Err(invalid(format!(
                "ARGS: unknown args {}",
                crate::error::quoted(&unknown)
            ))
            .details("add IgnoreUnknown=1 to CNI_ARGS to ignore them"));
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(raw: &str) -> std::result::Result<Vec<(String, String)>, String> {
        CniArgs::new(raw)
            .parse(&["IP", "MAC"])
            .map(|m| m.into_iter().collect())
            .map_err(|e| {
                assert_eq!(e.code, Code::InvalidEnvironment);
                e.msg
            })
    }

    fn pairs(pairs: &[(&str, &str)]) -> std::result::Result<Vec<(String, String)>, String> {
        Ok(pairs.iter().map(|&(k, v)| (k.into(), v.into())).collect())
    }

    #[test]
    fn known_keys_are_returned_and_unknown_ones_ignored_on_request() {
        assert_eq!(parse(""), pairs(&[]));
        assert_eq!(parse("IP=10.0.0.1"), pairs(&[("IP", "10.0.0.1")]));
        assert_eq!(parse("IP=a;MAC=b;IP="), pairs(&[("IP", ""), ("MAC", "b")]));
        for yes in ["1", "true", "True", "TRUE"] {
            let raw = format!("K8S_POD_NAME=x;IgnoreUnknown={yes};IP=a;ip=b");
            assert_eq!(parse(&raw), pairs(&[("IP", "a")]));
        }
    }

    #[test]
    fn errors_have_the_messages_of_the_reference() {
        for (raw, msg) in [
            ("IP=a;", r#"ARGS: invalid pair """#),
            ("none", r#"ARGS: invalid pair "none""#),
            ("IP=a=b", r#"ARGS: invalid pair "IP=a=b""#),
            ("ip=a;X=1", r#"ARGS: unknown args ["ip=a" "X=1"]"#),
            ("X=1;IgnoreUnknown=0", r#"ARGS: unknown args ["X=1"]"#),
            (
                "IgnoreUnknown=yes",
                r#"ARGS: error parsing value of pair "IgnoreUnknown=yes": boolean unmarshal error: invalid input yes"#,
            ),
        ] {
            assert_eq!(parse(raw), Err(msg.into()));
        }
    }
}
