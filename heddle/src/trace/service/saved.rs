//! Parses the output of `iptables-save`: the tables of `iptables-legacy` cannot be read by netlink.

use ipnetwork::IpNetwork;
use netlink::nft::NatRule;

use super::chains::Chains;

/// The rules of one table.
pub fn parse(text: &str, table: &str) -> Chains {
    text.lines()
        .skip_while(|line| line.strip_prefix('*') != Some(table))
        .take_while(|line| *line != "COMMIT")
        .filter_map(|line| line.strip_prefix("-A "))
        .map(|line| rule(words(line).into_iter()))
        .collect()
}

fn rule(mut words: impl Iterator<Item = String>) -> NatRule {
    let mut rule = NatRule {
        chain: words.next().unwrap_or_default(),
        ..NatRule::default()
    };
    let mut is_not = false;
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default();
        match word.as_str() {
            "-d" => {
                let network: Option<IpNetwork> = value().parse().ok();
                let host = network.filter(|network| {
                    network.prefix() == IpNetwork::from(network.ip()).prefix() && !is_not
                });
                rule.destination = host.map(|host| host.ip());
            }
            "-s" | "-i" | "--src-type" | "--physdev-is-in" => rule.depends_on_source = true,
            "-p" => {
                let protocol = policy::Protocol::from_name(&value().to_uppercase());
                rule.protocol = protocol.map(policy::Protocol::number);
            }
            "--dport" => rule.port = value().parse().ok(),
            "--comment" => rule.comment = value(),
            "-j" | "-g" => rule.targets = vec![value()],
            "--to-destination" => rule.translations = value().parse().into_iter().collect(),
            _ => {}
        }
        is_not = word == "!";
    }
    rule
}

/// Splits a line at spaces outside of double quotes.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), String::new(), false);
    for character in line.chars() {
        match character {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            other => word.push(other),
        }
    }
    words.push(word);
    words
}
