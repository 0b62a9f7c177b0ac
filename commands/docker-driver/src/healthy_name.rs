//! The label that gives a container an extra name while it is healthy.
//!
//! Its other names never depend on health: the members of a clustered database must find each other
//! before any of them is healthy (moby/moby#35451).

use ipam::NameStore;

pub const LABEL: &str = "heddle.dev/healthy-name";

/// Why the label has no effect.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LabelProblem {
    #[error("it is not a valid DNS name; use letters, digits and hyphens, as in \"shop-live\"")]
    Invalid,
    #[error("the container has that name regardless of its health; choose another one")]
    Permanent,
    #[error("the container has too many names; remove some aliases")]
    TooMany,
}

/// Checks the label's value for a container that has the `permanent` names.
pub fn check(name: &str, permanent: &[String]) -> Result<(), LabelProblem> {
    let name = name.to_ascii_lowercase();
    if !NameStore::would_store([&name]).contains(&name) {
        return Err(LabelProblem::Invalid);
    }
    if NameStore::would_store(permanent).contains(&name) {
        return Err(LabelProblem::Permanent);
    }
    if !NameStore::would_store(permanent.iter().chain([&name])).contains(&name) {
        return Err(LabelProblem::TooMany);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_must_be_valid_and_additional() {
        let permanent = ["Web".to_owned()];
        for name in ["shop-live", "Shop_1", "shop.heddle.internal"] {
            assert_eq!(check(name, &permanent), Ok(()), "{name}");
        }
        for name in ["a b", "a,b", "a..b", "-a", "*", "é", &"a".repeat(64)] {
            assert_eq!(
                check(name, &permanent),
                Err(LabelProblem::Invalid),
                "{name}"
            );
        }
        assert_eq!(check("web", &permanent), Err(LabelProblem::Permanent));
        let many: Vec<_> = (0..16).map(|number| format!("n{number}")).collect();
        assert_eq!(check("live", &many), Err(LabelProblem::TooMany));
    }
}
