//! Parses `conditionsV4` and `conditionsV6`, which restrict the packets that host ports apply to.
//! Accepts `nft` syntax, and `iptables` syntax where it means the same.

mod clause;

use base::IpFamily;
use cni::{Error, Result};
use ipnetwork::IpNetwork;
use netlink::nft::{Expr, Op};

use self::clause::{Clause, Term};

/// Caps the number of rules: each value in a set becomes a rule, and multiple sets yield every
/// combination.
const MAX_RULES: usize = 256;

/// A packet meets the conditions if it matches none of the exclusions and at least one alternative.
#[derive(Debug)]
pub struct Conditions {
    pub exclusions: Vec<Expr>,
    pub alternatives: Vec<Expr>,
    /// The same conditions in their original form. A packet must match all of them.
    clauses: Vec<Clause>,
}

impl Conditions {
    /// Whether no packet can meet both these conditions and the other ones.
    pub fn is_disjoint_from(&self, other: &Self) -> bool {
        let rules_out = |own: &Clause| other.clauses.iter().any(|it| own.is_disjoint_from(it));
        self.clauses.iter().any(rules_out)
    }

    /// The alternatives, each followed by the negation of all exclusions.
    pub fn matches(&self) -> impl Iterator<Item = Expr> {
        let exclusions = self.clauses.iter().filter(|clause| is_exclusion(clause));
        let is_not_excluded = exclusions
            .flat_map(|clause| &clause.terms)
            .map(|term| term.expression(Op::NotEqual))
            .fold(Expr::default(), Expr::then);
        let alternatives = self.alternatives.iter().cloned();
        alternatives.map(move |alternative| alternative.then(is_not_excluded.clone()))
    }
}

fn is_exclusion(clause: &Clause) -> bool {
    clause.op == Op::NotEqual && clause.terms.len() > 1
}

/// Parses the conditions of one address family. `None` if there are none.
///
/// # Errors
/// Code 7 for unsupported syntax. The message lists what is supported.
pub fn parse(key: &str, arguments: &[String], family: IpFamily) -> Result<Option<Conditions>> {
    let text = arguments.join(" ").replace('{', " { ").replace('}', " } ");
    if text.trim().is_empty() {
        return Ok(None);
    }
    let mut tokens = text.split_whitespace();
    let parser = Parser { key, family };
    let mut conditions = Conditions {
        exclusions: Vec::new(),
        alternatives: vec![Expr::default()],
        clauses: Vec::new(),
    };
    while let Some(token) = tokens.next() {
        let (field, op, first) = parser.condition(token, &mut tokens)?;
        let values = parser.values(first, &mut tokens)?;
        let terms = values.iter().map(|value| parser.term(field, value));
        let clause = Clause {
            op,
            terms: terms.collect::<Result<_>>()?,
        };
        parser.add_expressions(&mut conditions, &clause)?;
        conditions.clauses.push(clause);
    }
    Ok(Some(conditions))
}

struct Parser<'a> {
    key: &'a str,
    family: IpFamily,
}

impl Parser<'_> {
    /// Parses the condition that starts with `token`: its field, its operator, and the next token.
    fn condition<'t>(
        &self,
        token: &'t str,
        rest: &mut impl Iterator<Item = &'t str>,
    ) -> Result<(&'t str, Op, &'t str)> {
        // iptables negates before the option, nft between field and value.
        if token == "!" {
            let option = self.next(rest)?;
            let field = iptables_field(option).ok_or_else(|| self.error(option))?;
            return Ok((field, Op::NotEqual, self.next(rest)?));
        }
        if let Some(field) = iptables_field(token) {
            return Ok((field, Op::Equal, self.next(rest)?));
        }
        let field = self.nft_field(token, rest)?;
        let (op, value) = self.comparison(rest)?;
        Ok((field, op, value))
    }

    /// Parses a value, nft's set `{ a, b }`, or iptables' list `a,b`.
    fn values<'t>(
        &self,
        first: &'t str,
        rest: &mut impl Iterator<Item = &'t str>,
    ) -> Result<Vec<&'t str>> {
        if first != "{" {
            return Ok(first.split(',').collect());
        }
        let mut values = Vec::new();
        loop {
            match self.next(rest)? {
                "}" if values.is_empty() => return Err(self.error("}")),
                "}" => return Ok(values),
                token => values.extend(token.split(',').filter(|value| !value.is_empty())),
            }
        }
    }

    fn add_expressions(&self, conditions: &mut Conditions, clause: &Clause) -> Result<()> {
        let Clause { op, terms } = clause;
        if is_exclusion(clause) {
            self.limit(conditions.exclusions.len() + terms.len())?;
            let exclusions = terms.iter().map(|term| term.expression(Op::Equal));
            conditions.exclusions.extend(exclusions);
            return Ok(());
        }
        self.limit(conditions.alternatives.len() * terms.len())?;
        for earlier in std::mem::take(&mut conditions.alternatives) {
            for term in terms {
                let alternative = earlier.clone().then(term.expression(*op));
                conditions.alternatives.push(alternative);
            }
        }
        Ok(())
    }

    fn limit(&self, rules: usize) -> Result<()> {
        if rules <= MAX_RULES {
            return Ok(());
        }
        Err(Error::invalid_config(format!(
            "the sets in key {:?} have {rules} values or combinations of them: use at most {MAX_RULES}",
            self.key
        )))
    }

    /// Parses a field in nft syntax, such as `ip saddr`, and returns its last word.
    fn nft_field<'t>(
        &self,
        token: &'t str,
        rest: &mut impl Iterator<Item = &'t str>,
    ) -> Result<&'t str> {
        match token {
            "iifname" | "mark" => Ok(token),
            "ip" | "ip6" | "th" | "meta" => {
                let field = self.next(rest)?;
                let is_supported = match token {
                    "th" => field == "sport",
                    "meta" => ["mark", "iifname"].contains(&field),
                    _ => token == self.family_keyword() && ["saddr", "daddr"].contains(&field),
                };
                if !is_supported {
                    return Err(self.error(&format!("{token} {field}")));
                }
                Ok(field)
            }
            _ => Err(self.error(token)),
        }
    }

    /// Parses an optional operator and the value.
    fn comparison<'t>(&self, rest: &mut impl Iterator<Item = &'t str>) -> Result<(Op, &'t str)> {
        match self.next(rest)? {
            "==" => Ok((Op::Equal, self.next(rest)?)),
            "!=" => Ok((Op::NotEqual, self.next(rest)?)),
            value => Ok((Op::Equal, value)),
        }
    }

    fn next<'t>(&self, rest: &mut impl Iterator<Item = &'t str>) -> Result<&'t str> {
        rest.next().ok_or_else(|| self.error("the end"))
    }

    /// Parses a value for `field`, which is given by its nft name.
    fn term(&self, field: &str, value: &str) -> Result<Term> {
        let error = || self.error(value);

        match field {
            "saddr" | "daddr" => {
                let network: IpNetwork = value.parse().map_err(|_| error())?;
                if IpFamily::of(network.ip()) != self.family {
                    return Err(error());
                }
                Ok(match field {
                    "saddr" => Term::Source(network),
                    _ => Term::Destination(network),
                })
            }
            "sport" => {
                let port = value.parse().map_err(|_| error())?;
                Ok(Term::SourcePort(port))
            }
            "mark" => {
                let mark = match value.strip_prefix("0x") {
                    Some(digits) => u32::from_str_radix(digits, 16),
                    None => value.parse(),
                };
                Ok(Term::Mark(mark.map_err(|_| error())?))
            }
            // The only other field is `iifname`.
            _ => {
                let name = value.trim_matches('"');
                // A trailing wildcard, in nft (`wan*`) or iptables (`wan+`) syntax.
                let prefix = name.strip_suffix(['*', '+']);
                cni::check_interface_name(prefix.unwrap_or(name)).map_err(|_| error())?;
                Ok(match prefix {
                    Some(prefix) => Term::InterfacePrefix(prefix.to_owned()),
                    None => Term::Interface(name.to_owned()),
                })
            }
        }
    }

    fn family_keyword(&self) -> &'static str {
        self.family.choose("ip", "ip6")
    }

    fn error(&self, position: &str) -> Error {
        let family = self.family_keyword();
        Error::invalid_config(format!(
            "syntax error in key {:?} at {position:?}: supported are the nft expressions \
             \"{family} saddr [!=] ADDRESS[/LENGTH]\", \"{family} daddr [!=] ADDRESS[/LENGTH]\", \
             \"iifname [!=] NAME\", \"th sport [!=] PORT\" and \"mark [!=] NUMBER\", also with a set \"{{ A, B }}\"",
            self.key
        ))
    }
}

/// Maps an iptables option to nft's name for the same field.
fn iptables_field(option: &str) -> Option<&'static str> {
    match option {
        "-s" | "--source" | "--src" => Some("saddr"),
        "-d" | "--destination" | "--dst" => Some("daddr"),
        "-i" | "--in-interface" => Some("iifname"),
        "--sport" | "--source-port" => Some("sport"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nft_and_iptables_syntax_is_accepted() {
        for text in [
            "ip saddr 10.0.0.0/8",
            "ip daddr != 192.0.2.7",
            "ip saddr == 10.0.0.1 iifname != \"eth0\" mark 0x10",
            "-s 10.0.0.0/8",
            "! -s 10.0.0.0/8 -i eth0",
            "meta mark != 7 th sport 1024",
            "iifname wan*",
            "-i wan+",
        ] {
            assert!(
                matches!(parse_text(text, IpFamily::Ipv4), Ok(Some(_))),
                "{text}"
            );
        }
        let text = "ip6 saddr fd00::/8 -d fd88::1";
        assert!(matches!(parse_text(text, IpFamily::Ipv6), Ok(Some(_))));
        assert!(matches!(parse_text("", IpFamily::Ipv4), Ok(None)));
    }

    #[test]
    fn syntax_errors_name_the_position_and_the_supported_syntax() {
        for (text, position) in [
            ("ip saddr", "the end"),
            ("ip saddr { 10.0.0.1, 10.0.0.2", "the end"),
            ("ip saddr { }", "}"),
            ("ip saddr @named", "@named"),
            ("ip saddr fd00::/8", "fd00::/8"),
            ("ip6 saddr fd00::/8", "ip6 saddr"),
            ("-m set --match-set x src", "-m"),
            ("! ip saddr 10.0.0.1", "ip"),
            ("tcp dport 80", "tcp"),
            ("iifname interface-name-too-long", "interface-name-too-long"),
        ] {
            let message = parse_text(text, IpFamily::Ipv4)
                .err()
                .map(|error| error.msg);
            let message = message.unwrap_or_default();
            assert!(
                message.contains(&format!("at {position:?}")),
                "{text}: {message}"
            );
            assert!(message.contains("ip saddr [!=] ADDRESS"), "{message}");
        }
    }

    #[test]
    fn sets_multiply_up_to_the_limit() {
        let text = "ip daddr != {10.0.0.1,10.0.0.2} mark { 1, 2, 3 } -s 10.1.0.0/16,10.2.0.0/16";
        let conditions = parse_text(text, IpFamily::Ipv4).unwrap().unwrap();
        assert_eq!(
            (conditions.exclusions.len(), conditions.alternatives.len()),
            (2, 6)
        );
        let error = parse_text(&"mark { 1, 2 } ".repeat(64), IpFamily::Ipv4).unwrap_err();
        assert!(error.msg.contains("at most 256"), "{error}");
    }

    #[test]
    fn conditions_are_disjoint_only_if_no_packet_meets_both() {
        for (one, other, expected) in [
            ("-i eth0", "iifname eth1", true),
            ("-i eth0", "! -i eth+", true),
            ("-i wan+", "-i lan+", true),
            ("-s 10.0.0.0/8", "-s 192.0.2.0/24,172.16.0.1", true),
            (
                "-s 10.1.0.0/16",
                "ip saddr != { 10.0.0.0/8, 192.0.2.1 }",
                true,
            ),
            ("-s 10.0.0.0/8 mark 1", "-s 10.0.0.0/8 mark 2", true),
            ("-i eth0", "-i eth+", false),
            ("-i eth+", "! -i eth0", false),
            ("-s 10.0.0.0/8", "-s 192.0.2.0/24,10.1.0.0/16", false),
            ("-s 10.0.0.0/8", "! -s 10.0.0.0/16", false),
            ("-s 10.0.0.0/8", "-d 192.0.2.1", false),
            ("-s 10.0.0.1", "! -d 10.0.0.1", false),
            ("! -i eth0", "! -i eth1", false),
        ] {
            let [a, b] = [one, other].map(|it| parse_text(it, IpFamily::Ipv4).unwrap().unwrap());
            assert_eq!(a.is_disjoint_from(&b), expected, "{one} and {other}");
            assert_eq!(b.is_disjoint_from(&a), expected, "{other} and {one}");
        }
    }

    fn parse_text(text: &str, family: IpFamily) -> Result<Option<Conditions>> {
        let arguments: Vec<String> = text.split(' ').map(str::to_owned).collect();
        parse("conditionsV4", &arguments, family)
    }
}
