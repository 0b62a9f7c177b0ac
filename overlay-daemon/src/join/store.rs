//! The tokens that this node has issued, and their uses.
//!
//! A use is *pending* from the issuer's reply until the node becomes a member. During that time the
//! same address can use the token again, so a join that failed after the exchange needs no new
//! token.

use std::collections::BTreeSet;
use std::net::IpAddr;

use node_api::socket::tokens::ListedToken;
use serde::{Deserialize, Serialize};

use super::expiry::{Clocks, Expiry};
use super::messages::Refusal;
use super::token::{self, SecretHash};

/// The content of the state file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TokenStore {
    /// The TLS private key, generated with the first token.
    pub private_key: Option<[u8; 32]>,
    tokens: Vec<IssuedToken>,
    /// The fingerprints of the gossip keys that were in use when the tokens were created. Empty if
    /// the file doesn't record them.
    #[serde(default)]
    keys: BTreeSet<u64>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct IssuedToken {
    hash: SecretHash,
    #[serde(flatten)]
    expiry: Expiry,
    /// `None` for unlimited uses.
    uses_left: Option<u16>,
    pending: Vec<Applicant>,
}

/// A node that presents a token.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Applicant {
    pub name: String,
    pub address: IpAddr,
    /// The host's own address, which distinguishes hosts behind the same NAT router.
    #[serde(default)]
    pub local: Option<IpAddr>,
}

impl TokenStore {
    pub fn count(&self) -> usize {
        self.tokens.len()
    }

    pub fn add(&mut self, hash: SecretHash, expiry: Expiry, uses: Option<u16>) {
        self.tokens.push(IssuedToken {
            hash,
            expiry,
            uses_left: uses,
            pending: Vec::new(),
        });
    }

    /// Revokes all tokens if the gossip keys changed, so that an excluded host can't get the new
    /// key with its old token. Empty `keys` mean that gossip hasn't started, and are ignored. A
    /// store with no recorded keys keeps its tokens.
    pub fn follow_keys(&mut self, keys: &[gossip::Key]) {
        let keys: BTreeSet<u64> = keys.iter().map(gossip::Key::fingerprint).collect();
        if keys.is_empty() {
            return;
        }
        if !self.keys.is_empty() && self.keys != keys {
            self.tokens.clear();
        }
        self.keys = keys;
    }

    pub fn contains(&self, hash: &SecretHash) -> bool {
        self.tokens.iter().any(|issued| issued.hash == *hash)
    }

    /// Removes the token with this id. Returns whether there was such a token.
    pub fn revoke(&mut self, id: &str) -> bool {
        let before = self.count();
        self.tokens.retain(|issued| token::id(&issued.hash) != id);
        self.count() < before
    }

    pub fn list(&self, now: Clocks) -> Vec<ListedToken> {
        let listed = self.tokens.iter().map(|issued| ListedToken {
            id: token::id(&issued.hash),
            expires_in_s: issued.expiry.remaining(now),
            uses_left: issued.uses_left,
        });
        listed.collect()
    }

    /// Completes the uses of nodes that are members, and removes the tokens that no node can use
    /// any more.
    pub fn prune(&mut self, now: Clocks, is_member: impl Fn(&str) -> bool) {
        for issued in &mut self.tokens {
            issued.pending.retain(|node| !is_member(&node.name));
            issued.expiry.follow(now);
        }
        self.tokens.retain(|issued| {
            let is_used_up = issued.uses_left == Some(0) && issued.pending.is_empty();
            issued.expiry.remaining(now) > 0 && !is_used_up
        });
    }

    /// Counts a use, unless the same host has a pending one. The store must have been pruned.
    pub fn admit(&mut self, hash: &SecretHash, node: Applicant) -> Result<(), Refusal> {
        let issued = self.tokens.iter_mut().find(|issued| issued.hash == *hash);
        let issued = issued.ok_or(Refusal::UnknownToken)?;
        let Some(left) = &mut issued.uses_left else {
            return Ok(());
        };
        // An applicant that was loaded from the file may have no `local` address. In that case,
        // compare only the source address.
        let is_same_host = |earlier: &&mut Applicant| {
            earlier.address == node.address
                && earlier.local.is_none_or(|local| Some(local) == node.local)
        };
        if let Some(earlier) = issued.pending.iter_mut().find(is_same_host) {
            *earlier = node;
        } else {
            *left = left.checked_sub(1).ok_or(Refusal::UsedUp)?;
            issued.pending.push(node);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Clocks {
        Clocks {
            wall: seconds,
            boot: seconds,
        }
    }

    fn node(name: &str, host: u8) -> Applicant {
        Applicant {
            name: name.into(),
            address: [192, 0, 2, host].into(),
            local: None,
        }
    }

    #[test]
    fn use_can_be_repeated_from_its_address_until_the_node_is_a_member() {
        let mut store = TokenStore::default();
        store.add([1; 32], Expiry::new(100, at(0)), Some(1));
        assert_eq!(
            store.admit(&[2; 32], node("a", 1)),
            Err(Refusal::UnknownToken)
        );
        assert_eq!(store.admit(&[1; 32], node("a", 1)), Ok(()));
        store.prune(at(0), |_| false);
        assert_eq!(store.admit(&[1; 32], node("a", 2)), Err(Refusal::UsedUp));
        assert_eq!(store.admit(&[1; 32], node("b", 1)), Ok(()));
        store.prune(at(0), |name| name == "b");
        assert_eq!(store.count(), 0);
    }

    #[test]
    fn token_ends_at_its_expiry() {
        let mut store = TokenStore::default();
        store.add([1; 32], Expiry::new(100, at(0)), None);
        store.prune(at(99), |_| true);
        assert_eq!(store.admit(&[1; 32], node("a", 1)), Ok(()));
        store.prune(at(100), |_| false);
        assert_eq!(
            store.admit(&[1; 32], node("a", 1)),
            Err(Refusal::UnknownToken)
        );
    }
}
