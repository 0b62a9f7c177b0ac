//! The list of commands in `heddle --help`, in groups. clap can only list them all under one
//! heading.
//!
//! The list omits the commands that only systemd, Kubernetes or packagers run. clap does not hide
//! them, so they keep their man pages and their completion.

/// A title, and the commands with summaries that fit in 80 columns. `heddle COMMAND --help` has the
/// full description.
type Group = (&'static str, &'static [(&'static str, &'static str)]);

/// The first three groups have the everyday commands, and fit a terminal of 24 lines.
#[rustfmt::skip]
const GROUPS: [Group; 7] = [
    ("Set up", &[
        ("provision", "Set up, change, repair or upgrade hosts over SSH"),
        ("init", "Create a cluster with this host as its first node"),
        ("join", "Join this host to a cluster, using a token"),
        ("token", "Create, list or revoke join tokens"),
        ("leave", "Remove this node from its cluster"),
        ("forget", "Remove a dead or stolen node permanently"),
    ]),
    ("Inspect", &[
        ("status", "Show whether this node is ready and can reach its peers"),
        ("nodes", "List all nodes with their state and subnets"),
        ("pods", "List the containers and pods on this node (alias: ps)"),
        ("names", "List, add or remove the DNS names of containers"),
        ("networks", "List the networks with their containers, or create one"),
    ]),
    ("Diagnose", &[
        ("doctor", "Check this node for known causes of lost connectivity"),
        ("check", "Test connectivity with two temporary pods"),
        ("trace", "Follow a packet hop by hop"),
        ("events", "Show the daemon's events, with suggested fixes"),
        ("flows", "Show refused and recorded connections"),
    ]),
    ("Advanced diagnostics", &[
        ("peers", "Show the path to each peer"),
        ("cluster", "Run status, check, flows or report across all nodes"),
        ("bgp", "Show the BGP sessions"),
        ("report", "Write an archive for a bug report"),
        ("cnitool", "Call the plugins as a container runtime does"),
        ("version", "Show the versions of this binary and of the daemon"),
    ]),
    ("Kubernetes", &[
        ("services", "List the Services that this node implements"),
        ("policy", "Show, trace, preview or suggest NetworkPolicies"),
        ("check-takeover", "Preview what changes if Heddle replaces kube-proxy"),
    ]),
    ("Install and configure", &[
        ("install", "Install the CNI plugins, and optionally the daemon"),
        ("upgrade", "Replace this host's Heddle with this binary"),
        ("uninstall", "Leave the cluster, and remove Heddle from this host"),
        ("config", "Show, change or check this host's settings"),
        ("facts", "Describe this host for provisioning tools"),
        ("import", "Import the nodes' subnets from another network plugin"),
        ("completion", "Print a shell completion script"),
    ]),
    ("Maintain", &[
        ("electors", "Show or change the nodes that assign subnets"),
        ("gossip-key", "Show or rotate the cluster's shared secret"),
        ("rotate-key", "Rotate this node's WireGuard key"),
        ("gc", "Clean up leftover resources of deleted pods"),
        ("cleanup", "Remove everything that the daemon created"),
    ]),
];

/// The help template. The list has no blank lines, so that tools that parse the `Commands:` section
/// find all commands.
pub fn help_template() -> String {
    let mut list = String::new();
    for (title, commands) in GROUPS {
        list += &format!(" {title}\n");
        let width = commands
            .iter()
            .map(|(name, _)| name.len())
            .fold(0, usize::max);
        for (name, summary) in commands {
            list += &format!("  {name:width$}  {summary}\n");
        }
    }
    format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:\n{list}\n\
         Options:\n{{options}}\n\nRun `heddle help COMMAND` for details and examples."
    )
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use itertools::Itertools;

    use super::*;
    use crate::cli::Cli;

    const UNLISTED: [&str; 5] = ["block-unencrypted", "controller", "daemon", "docker", "man"];

    #[test]
    fn first_screen_has_the_everyday_commands() {
        let help = Cli::command().render_long_help().to_string();
        let screen = help.lines().take(24).join("\n");
        for name in "init join token leave status pods names doctor check trace flows".split(' ') {
            assert!(screen.contains(&format!("\n  {name} ")), "{name}: {screen}");
        }
    }

    #[test]
    fn each_visible_command_is_in_one_group_and_on_one_line() {
        let cli = Cli::command();
        let visible = cli
            .get_subcommands()
            .filter(|command| !command.is_hide_set() && !UNLISTED.contains(&command.get_name()));
        let listed = GROUPS.iter().flat_map(|(_, commands)| commands.iter());
        assert_eq!(
            listed.map(|(name, _)| *name).sorted().collect_vec(),
            visible.map(clap::Command::get_name).sorted().collect_vec()
        );
        assert_eq!(help_template().lines().find(|line| line.len() > 80), None);
    }
}
