//! Reads the output of `iptables-save`.

use ipnetwork::IpNetwork;
use netlink::nft::RuleHandle;
use netlink::raw::octets;

/// The `filter` table, as printed by `iptables-save`.
#[derive(Debug)]
pub struct Listing(String);

/// A line of a [`Listing`] that appends a rule.
#[derive(Debug)]
pub struct ListedRule<'a> {
    pub chain: &'a str,
    /// The rule, converted to our nftables representation. It has no handle.
    pub rule: RuleHandle,
    /// The line without `-A`.
    text: &'a str,
}

impl Listing {
    pub fn new(saved: String) -> Self {
        Self(saved)
    }

    pub fn has_chain(&self, name: &str) -> bool {
        let declaration = format!(":{name} ");
        self.0.lines().any(|line| line.starts_with(&declaration))
    }

    /// The rules of all chains.
    pub fn rules(&self) -> impl Iterator<Item = ListedRule<'_>> {
        self.0.lines().filter_map(ListedRule::parse)
    }

    pub fn rules_in(&self, chain: &str) -> Vec<RuleHandle> {
        let listed = self.rules().filter(|listed| listed.chain == chain);
        listed.map(|listed| listed.rule).collect()
    }

    /// Whether the policy of FORWARD or one of its own rules drops packets.
    pub fn can_drop(&self) -> bool {
        let is_refusal = |listed: ListedRule| {
            listed.chain == "FORWARD"
                && (listed.text.ends_with(" -j DROP") || listed.text.contains(" -j REJECT"))
        };
        self.0.contains(":FORWARD DROP") || self.rules().any(is_refusal)
    }
}

impl<'a> ListedRule<'a> {
    /// Returns `iptables-restore` input that deletes the rule.
    pub fn deletion(&self) -> String {
        format!("-D {}\n", self.text)
    }

    /// Reads only the first word of a comment, since labels contain no spaces.
    fn parse(line: &'a str) -> Option<Self> {
        let text = line.strip_prefix("-A ")?;
        let words: Vec<&str> = text.split_whitespace().collect();
        let mut rule = RuleHandle::default();
        for pair in words.windows(2) {
            match *pair {
                ["--comment", word] => rule.comment = Some(word.trim_matches('"').to_owned()),
                ["-j", "ACCEPT"] => rule.accepts = true,
                ["-j", "DROP" | "REJECT" | "RETURN"] => {}
                ["-j", chain] => rule.jump = Some(chain.to_owned()),
                ["-s" | "-d", network] => {
                    let network: IpNetwork = network.parse().ok()?;
                    rule.values.push(octets(network.ip()));
                }
                ["-i" | "-o" | "-p", name] => rule.values.push(name.into()),
                _ => {}
            }
        }
        Some(Self {
            chain: words.first()?,
            rule,
            text,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_read_with_and_without_quotes() {
        let listing = Listing::new(
            "-A FORWARD -s 10.1.2.3/32 -m comment --comment \"heddle/lab/pod/eth0\" -j ACCEPT\n\
             -A FORWARD -s 10.1.2.3/32 -m comment --comment heddle/lab/pod/eth0 -j ACCEPT\n\
             -A FORWARD -j DOCKER-USER\n"
                .to_owned(),
        );
        let rules = listing.rules_in("FORWARD");
        let comments: Vec<_> = rules.iter().map(|rule| rule.comment.as_deref()).collect();
        let label = Some("heddle/lab/pod/eth0");
        assert_eq!(comments, [label, label, None]);
    }

    #[test]
    fn only_a_policy_or_rule_of_forward_counts_as_dropping() {
        for (saved, can_drop) in [
            (":FORWARD DROP [0:0]", true),
            (
                "-A FORWARD -j REJECT --reject-with icmp-host-prohibited",
                true,
            ),
            ("-A FORWARD -i eth0 -j DROP", true),
            ("-A FORWARD -j KUBE-FORWARD\n-A INPUT -j DROP", false),
        ] {
            assert_eq!(
                Listing::new(saved.to_owned()).can_drop(),
                can_drop,
                "{saved}"
            );
        }
    }
}
