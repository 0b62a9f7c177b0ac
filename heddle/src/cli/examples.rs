//! The examples at the end of each command's help.

use clap::Command;

/// A purpose and a command line. The line's first word names the command whose help shows the
/// example.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &str)] = &[
    ("Create a cluster; traffic that leaves a private network is encrypted", "init"),
    ("Encrypt all traffic, and use an address range of your choice", "init --encrypt --cidr 10.48.0.0/12"),
    ("Join with the token that `heddle init` printed", "join heddle1_..."),
    ("Read the token from standard input, and choose the node's name", "join --node-name web-2 -"),
    ("Create a token for one node, valid for an hour", "token create --uses 1 --ttl 1h"),
    ("Remove this node from its cluster", "leave"),
    ("Install only the plugins, with a network for this host", "install --with-conf"),
    ("Return to the version of this binary, although the host has a newer one", "upgrade --force"),
    ("Remove Heddle from this host, but keep its settings", "uninstall --keep-config"),
    ("Show what uninstalling would delete", "install --uninstall --dry-run"),
    ("Change a setting, and reload the daemon", "config set multicast true"),
    ("Set a list", "config set direct_access 192.168.1.0/24,10.8.0.0/24"),
    ("Validate the configuration file after editing it", "config check"),
    ("See whether this node reaches the others", "status"),
    ("In a script, wait up to 30 seconds until the node is ready", "status --wait 30"),
    ("See which node has which subnet", "nodes"),
    ("See the path and the round trip time to each other node", "peers"),
    ("List the containers on this node", "pods"),
    ("List the DNS names of all containers", "names"),
    ("Take the container web out of the DNS name shop before stopping it", "names remove shop web"),
    ("See which containers share a network", "networks"),
    ("Create an internal network, and one that carries only PostgreSQL", "networks create back:internal pg:5432"),
    ("Show the endpoints of the Service web in the namespace shop", "services shop/web"),
    ("Check whether the policies allow a connection", "policy trace shop/web shop/db --port 5432"),
    ("See what a new policy would refuse", "policy preview -f policy.yaml"),
    ("See whether the routers have this node's routes", "bgp"),
    ("Watch what happens on this node", "events --follow"),
    ("Show the connections that were refused in the last ten minutes", "flows --refused --since 10m"),
    ("Watch the connections of the container web", "flows --pod web --follow"),
    ("Find the cause of lost connectivity", "doctor"),
    ("Also list the checks that passed", "doctor --verbose"),
    ("Test the overlay, and a server outside the cluster", "check --to 192.0.2.80:443"),
    ("Trace from the local container client to web on any node", "trace client web"),
    ("Trace from this node to an address and port", "trace node 10.32.2.5 --port 80"),
    ("See the state of all nodes", "cluster status"),
    ("Find the paths between nodes that lose packets", "cluster check"),
    ("Write the archive to /tmp", "report /tmp"),
    ("Attach the network namespace web, created with `ip netns add web`", "cnitool add heddle /run/netns/web"),
    ("Detach it", "cnitool del heddle /run/netns/web"),
    ("Make three running nodes the electors", "electors set n1 n2 n3"),
    ("Show what would be removed", "gc --dry-run"),
    ("Release the addresses of the node n3, which will not return", "forget n3"),
    ("Lock out a stolen host, also while it runs", "forget n3 --stolen"),
];

const HELP_TEMPLATE: &str =
    "{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}\n\n{before-help}";

/// Appends the examples of a command to its help.
pub fn add(command: Command) -> Command {
    let mut examples = String::new();
    for (purpose, line) in EXAMPLES {
        if line.split(' ').next() == Some(command.get_name()) {
            examples += &format!("\n  # {purpose}\n  sudo heddle {line}");
        }
    }
    if examples.is_empty() {
        return command;
    }
    let examples = format!("Examples:{examples}");
    // The man page shows `after_help`. On a terminal clap would wrap it, so `--help` gets the
    // examples from the template's literal text, and the description through `before_help`.
    let command = command.help_template(format!("{HELP_TEMPLATE}{examples}"));
    match command.get_after_help().cloned() {
        Some(description) => command
            .after_help(format!("{description}\n\n{examples}"))
            .before_help(description),
        None => command.after_help(examples),
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn each_example_is_valid_and_in_the_help_of_its_command() {
        for (purpose, line) in EXAMPLES {
            let words: Vec<&str> = ["heddle"].into_iter().chain(line.split(' ')).collect();
            assert!(Cli::try_parse_from(&words).is_ok(), "{line}");
            let help = Cli::command()
                .term_width(30)
                .try_get_matches_from([words[0], words[1], "--help"])
                .unwrap_err()
                .to_string();
            assert!(
                help.contains(&format!("  # {purpose}\n  sudo heddle {line}\n")),
                "{help}"
            );
        }
    }
}
