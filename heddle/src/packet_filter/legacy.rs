//! The chain FORWARD of iptables-legacy, which the kernel evaluates in addition to nftables, and which netlink neither shows nor changes.

use std::fs;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::nft::{Action, FilterRules, FirstPacket, Match, Refusal};
use overlay_daemon::diagnostics::packet_filter::{TCP, UDP};

use super::save::{Error, save};

/// Whether the legacy variant of `program`, which is `iptables` or `ip6tables`, has a table.
pub fn has_table(program: &str, name: &str) -> bool {
    let file = format!("/proc/net/{}_names", program.replace("tables", "_tables"));
    let tables = fs::read_to_string(file).unwrap_or_default();
    tables.lines().any(|table| table == name)
}

pub fn refusal(program: &str, packet: &FirstPacket) -> Result<Option<Refusal>, Error> {
    if !has_table(program, "filter") {
        return Ok(None);
    }
    let saved = save(program, "legacy")?;
    if saved
        .lines()
        .next()
        .is_none_or(|header| header.contains("nf_tables"))
    {
        return Err(Error::NoLegacyProgram(program.to_owned()));
    }
    Ok(evaluate(&saved, packet))
}

fn evaluate(saved: &str, packet: &FirstPacket) -> Option<Refusal> {
    let table = saved.lines().skip_while(|line| *line != "*filter");
    let (mut rules, mut policy) = (FilterRules::default(), Action::Accept);
    for line in table.take_while(|line| *line != "COMMIT") {
        // Only comments and prefixes of logs are quoted.
        let unquoted = line.replace("\\\"", "");
        let unquoted = unquoted.split('"').step_by(2).collect::<Vec<_>>().join("_");
        match unquoted.split_whitespace().collect::<Vec<_>>()[..] {
            [":FORWARD", "DROP", ..] => policy = Action::Refuse,
            ["-A", chain, ref options @ ..] => {
                if let Some((matches, action)) = rule(options, packet) {
                    rules.add(chain.to_owned(), matches, action);
                }
            }
            _ => {}
        }
    }
    rules.refusal("FORWARD", &policy)
}

/// `None` for a rule without a target.
fn rule(mut options: &[&str], packet: &FirstPacket) -> Option<(Match, Action)> {
    let mut result = Match::Yes;
    loop {
        let is_inverted = options.first() == Some(&"!");
        let [option, value, ..] = *options.get(usize::from(is_inverted)..)? else {
            return None;
        };
        let action = match (option, value) {
            ("-j", "ACCEPT") => Action::Accept,
            ("-j", "DROP" | "REJECT") => Action::Refuse,
            ("-j", "RETURN") => Action::Return,
            ("-j", chain) => Action::Jump(chain.to_owned()),
            ("-g", chain) => Action::Goto(chain.to_owned()),
            _ => {
                let matches = matches(option, value, packet);
                result = result.min(matches.map_or(Match::Maybe, |is| (is != is_inverted).into()));
                // An option has any number of values.
                options = &options[usize::from(is_inverted) + 1..];
                let next = options
                    .iter()
                    .position(|word| word.starts_with(['-', '!']))?;
                options = &options[next..];
                continue;
            }
        };
        return Some((result, action));
    }
}

/// `None` if the result is unknown.
fn matches(option: &str, value: &str, packet: &FirstPacket) -> Option<bool> {
    let contains = |ip: IpAddr| Some(value.parse::<IpNetwork>().ok()?.contains(ip));
    let is_interface = |name: &String| match value.strip_suffix('+') {
        Some(prefix) => name.starts_with(prefix),
        None => name == value,
    };
    match option {
        "-s" => contains(packet.source),
        "-d" => contains(packet.destination),
        "-i" => packet.input.as_ref().map(is_interface),
        "-o" => packet.output.as_ref().map(is_interface),
        "-p" => Some([("tcp", TCP), ("udp", UDP)].contains(&(value, packet.protocol))),
        "--dport" => Some(value.parse::<u16>().ok()? == packet.port?),
        "--ctstate" | "--state" => Some(value.split(',').any(|state| state == "NEW")),
        "--mark" => Some(value.split('/').next() == Some("0x0")),
        "-m" | "--comment" => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_evaluated_for_the_packet() {
        let packet = FirstPacket {
            source: [10, 32, 2, 2].into(),
            destination: [10, 32, 1, 2].into(),
            input: Some("vxlan.heddle".into()),
            output: Some("cbr0".into()),
            protocol: TCP,
            port: None,
        };
        // Whether the policy applies, and whether that is uncertain.
        for (options, expected) in [
            (
                "-d 10.32.0.0/16 -m comment --comment \"a -j DROP\" -j ACCEPT",
                None,
            ),
            ("-i vxlan.+ ! -o docker0 -j ACCEPT", None),
            ("-i docker0 ! -o docker0 -j ACCEPT", Some(false)),
            (
                "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
                Some(false),
            ),
            ("-m set --match-set pods dst -j ACCEPT", Some(true)),
            ("-s 10.32.0.0/16", Some(false)),
            ("!", Some(false)),
        ] {
            let saved = format!("*filter\n:FORWARD DROP [0:0]\n-A FORWARD {options}\nCOMMIT\n");
            let refusal = evaluate(&saved, &packet);
            let result = refusal.map(|refusal| refusal.has_exceptions);
            assert_eq!(result, expected, "{options}");
        }
    }
}
