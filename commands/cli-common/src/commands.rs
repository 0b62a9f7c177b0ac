//! Finds the shell commands in a message, so that wrapping doesn't break them.
//!
//! A command is either in backticks, or bare at the end of the message. Bare commands come from
//! remedies, which scripts run as they are, and which the daemon appends to its problems.

use textwrap::core::Word;

/// Known command prefixes. They identify a command even if its second word is neither an option nor
/// a pipe. `--set` is a Helm flag.
#[rustfmt::skip]
const STARTS: &[&str] = &[
    "--set", "apt", "bridge link", "chmod", "chown", "cp", "crictl", "docker", "echo", "etcdctl",
    "heddle", "helm", "ip", "journalctl", "kubectl", "mkdir", "modprobe", "mv", "networkctl", "nft",
    "nmcli", "podman", "printf", "resolvectl", "restorecon", "rm", "ssh", "sudo", "systemctl",
    "tailscale", "tc", "timedatectl", "touch", "ufw", "wg",
];
/// Words after which a command may start, just as it may after punctuation.
const LEAD_INS: &[&str] = &["or", "run", "see", "then", "with"];

/// Splits a line into the parts that wrapping must keep intact: words and whole commands.
pub fn unbreakable_parts(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut parts = Vec::new();
    let mut rest = line;
    let mut starts_clause = true;
    while !rest.is_empty() {
        let length = if starts_clause && starts_with_command(rest) {
            rest.len()
        } else {
            word_length(rest)
        };
        let (part, after) = rest.split_at(length);
        let word = part.trim_end();
        starts_clause = word.ends_with([':', ';', ',']) || LEAD_INS.contains(&word);
        parts.push(Word::from(part));
        rest = after;
    }
    Box::new(parts.into_iter())
}

/// Whether the text starts with a known command, or with any program and an option or a pipe.
fn starts_with_command(text: &str) -> bool {
    let mut words = text.split(' ');
    let (Some(program), Some(argument)) = (words.next(), words.next()) else {
        return false;
    };
    let has_start = |start| {
        text.strip_prefix(start)
            .is_some_and(|rest| rest.starts_with(' '))
    };
    if STARTS.iter().copied().any(has_start) {
        // "podman 5.8.2" and "heddle 0.6.0" start sentences.
        let is_version = argument.starts_with(char::is_numeric) && argument.contains('.');
        return !is_version;
    }
    let is_name = program.starts_with(char::is_lowercase) && !program.contains('`');
    let is_option = argument.starts_with('-') && !matches!(argument, "-" | "->");
    is_name && (is_option || argument == "|")
}

/// The length of the first word, including trailing spaces. Spaces inside backticks don't end the
/// word.
fn word_length(text: &str) -> usize {
    let mut is_quoted = false;
    let mut has_ended = false;
    for (index, character) in text.char_indices() {
        match character {
            ' ' => has_ended = !is_quoted,
            _ if has_ended => return index,
            '`' => is_quoted = !is_quoted,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use crate::output::wrapped;

    #[test]
    fn commands_stay_on_one_line_at_any_width() {
        #[rustfmt::skip]
        let messages = [
            ("", "mkdir -p /etc/a.d && printf '[Network]\\nA=no' >/etc/a.d/b; systemctl restart a", ""),
            ("", "iptables -I FORWARD -s 10.32.0.0/12 -j ACCEPT; iptables -I FORWARD -j ACCEPT", ""),
            ("", "iptables-save | awk '!/KUBE-/' | iptables-restore", ""),
            ("", "bridge link set dev veth0 isolated off", ""),
            ("", "chmod 600 /etc/heddle/heddle.toml", ""),
            ("eth0: another network left a link: ", "ip link delete flannel.1", ""),
            ("recreate them, or: ", "modprobe br_netfilter; sysctl -w net.bridge.a=1", ""),
            ("stop the containers and run ", "`docker network rm docker_gwbridge`", "; it returns"),
        ];
        for (before, command, after) in messages {
            let message = format!("{before}{command}{after}");
            for columns in 10..120 {
                let text = wrapped(columns, "  -> ", &message);
                assert!(text.contains(command), "{columns}:\n{text}");
            }
        }
    }

    #[test]
    fn prose_that_names_programs_is_wrapped() {
        for message in [
            "n1: iptables chain FORWARD drops the packets that the network heddle has to forward",
            "podman 5.8.2: its network is missing, as after `podman prune`, so no container starts",
        ] {
            let text = wrapped(40, "BAD  ", message);
            assert!(text.lines().all(|line| line.len() <= 40), "{text}");
        }
    }
}
