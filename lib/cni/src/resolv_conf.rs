//! A parser for resolv.conf(5).

use crate::Dns;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The last `domain` line applies; values of several `search` and `options` lines are combined.
/// Lines that begin with another word, such as comments, are ignored. As in the reference plugin
/// `host-local`, values are not validated, and `#` and `;` within a line have no meaning.
pub fn parse(text: &str) -> Dns {
    let mut dns = Dns::default();
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    for line in text.lines() {
        let mut fields = line.split_whitespace().map(str::to_owned);
        match fields.next().as_deref() {
            Some("nameserver") => dns.nameservers.extend(fields.next()),
            Some("domain") => dns.domain = fields.next().or(dns.domain),
            Some("search") => dns.search.extend(fields),
            Some("options") => dns.options.extend(fields),
            _ => {}
        }
    }
    dns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keywords_are_parsed() {
        let dns = parse(
            "\u{feff}nameserver 10.0.0.53\n# c\n; c\nnameserver fd00::53\ndomain a\ndomain b\nsearch x y\nsearch z\noptions ndots:5\nsortlist 1\n",
        );
        assert_eq!(dns.nameservers, ["10.0.0.53", "fd00::53"]);
        assert_eq!(dns.domain.as_deref(), Some("b"));
        assert_eq!(dns.search, ["x", "y", "z"]);
        assert_eq!(dns.options, ["ndots:5"]);
    }
}
