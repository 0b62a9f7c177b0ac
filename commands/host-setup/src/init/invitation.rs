//! Builds the *invitation*, which `heddle init` prints last: the commands that other hosts run to
//! join the cluster.

use std::env;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use itertools::Itertools;
use local_node::firewall::{Opening, openings};
use node_api::config::{Config, Encryption, PublicAddress};
use node_api::tunnels::EncryptionMode;

use crate::install::next_step::{RELEASE_URL, sudo};
use crate::summary::COMMAND_INDENT;

/// `repository` in the workspace's `Cargo.toml`. Empty if the project has no public URL.
const REPOSITORY: &str = env!("CARGO_PKG_REPOSITORY");

/// Where a host without Heddle gets the binaries.
#[derive(Debug)]
enum BinarySource {
    /// The URL of this version's release.
    Release(String),
    /// Another URL that serves the release files.
    Mirror(String),
    /// The files on this host.
    Files { heddle: PathBuf, plugins: PathBuf },
}

/// What the operator should know before other hosts join: who can reach containers, whether traffic
/// is encrypted, and which ports must be open. `vpn` is the configured uplink, if that is a VPN
/// interface.
pub fn conditions(config: &Config, vpn: Option<&str>, is_exposed: bool) -> String {
    // An exposed node encrypts all traffic, so it needs no ports for unencrypted traffic.
    let mode = if is_exposed {
        EncryptionMode::Required
    } else {
        EncryptionMode::stored(config)
    };
    let access = match config.direct_access.as_deref() {
        None | Some([]) => "hosts outside the cluster can reach only published ports".to_owned(),
        Some(networks) => format!(
            "hosts in {} can reach all container ports\n\
             other hosts can reach only published ports",
            networks.iter().join(", ")
        ),
    };
    let encryption = match (config.encryption, vpn) {
        (Encryption::Required, _) => "between the nodes is encrypted",
        _ if is_exposed => "between this node and all others is encrypted",
        (_, Some(vpn)) => &format!("between the nodes relies on the VPN {vpn} for encryption"),
        (_, None) => "is not encrypted within trusted networks, but always outside them",
    };
    let mut text = format!(
        "the cluster's range is {}\n\
         if this range overlaps your other networks, recreate the cluster with --cidr\n\
         {access} (see \"direct_access\")\n\
         traffic {encryption}\n\
         firewalls between nodes must allow {}",
        config.cluster_cidrs.iter().join(", "),
        ports_between_nodes(config, mode)
    );
    let public = match config.public_address {
        Some(PublicAddress::Address(ip)) => ip,
        // `public_ports` needs an IP address, and a DNS name may resolve to any. Use a placeholder
        // outside the private ranges.
        Some(PublicAddress::Name(_)) => Ipv4Addr::UNSPECIFIED.into(),
        _ => return text,
    };
    text += &format!(
        "\nthe router must forward UDP {} and TCP {} to this host",
        mode.public_ports(config, public).iter().join(", "),
        config.gossip_port
    );
    text
}

fn ports_between_nodes(config: &Config, mode: EncryptionMode) -> String {
    // An opening without `from` is for traffic from other nodes. The other openings are for traffic
    // from or to containers, so skip them.
    openings(config, mode)
        .into_iter()
        .filter_map(|opening| match opening {
            Opening::Ports {
                protocol,
                ports,
                from: None,
            } => Some(format!("{protocol} {}", ports.iter().join(", "))),
            _ => None,
        })
        .join(" and ")
}

/// The join commands: one for a host that has Heddle installed, and one for a host that doesn't.
pub fn invitation(token: &str) -> String {
    text(token, sudo(), &BinarySource::find())
}

impl BinarySource {
    /// Prefers the URL that this host was installed from, then the release URL, then the local
    /// files.
    fn find() -> Self {
        let release = (!REPOSITORY.is_empty()).then(|| {
            let repository = REPOSITORY.trim_end_matches('/');
            let version = env!("CARGO_PKG_VERSION");
            format!("{repository}/releases/download/v{version}")
        });
        // The variable is unset unless `install.sh` runs this command.
        if let Ok(used) = env::var(RELEASE_URL)
            && !used.is_empty()
            && release.as_ref() != Some(&used)
        {
            return Self::Mirror(used);
        }
        match release {
            Some(release) => Self::Release(release),
            None => Self::on_this_host(),
        }
    }

    /// The paths of the running binary and of its `heddle-cni`, which is next to it or in a plugin
    /// directory. The paths are only printed as advice, so we guess a path if the file can't be
    /// found.
    fn on_this_host() -> Self {
        let heddle = env::current_exe().unwrap_or_else(|_| "heddle".into());
        let beside = heddle.with_file_name("heddle-cni");
        let plugins = match installer::installed_plugins() {
            Ok((directory, _)) if !beside.is_file() => directory.join("heddle-cni"),
            _ => beside,
        };
        Self::Files { heddle, plugins }
    }
}

/// Formats the invitation. `sudo` is empty or `"sudo "`.
///
/// The token is piped from `echo`, a shell builtin, so that it never appears in a process's
/// arguments. The script is passed to `sh` as an argument to keep stdin free for the token.
fn text(token: &str, sudo: &str, source: &BinarySource) -> String {
    let as_root =
        |command: &str| format!("{COMMAND_INDENT}echo {token} | {sudo}{command} join -\n");
    let download = |env_prefix: &str, url: &str| {
        let script = format!("{env_prefix}sh -c \"$(curl -fsSL {url}/install.sh)\" sh");
        format!(
            "use this command, which also installs Heddle:\n{}",
            as_root(&script)
        )
    };
    let without_heddle = match source {
        BinarySource::Release(url) => download("", url),
        BinarySource::Mirror(url) => download(&format!("env {RELEASE_URL}={url} "), url),
        BinarySource::Files { heddle, plugins } => format!(
            "copy these {} binaries there and use ./heddle:\n\
             {COMMAND_INDENT}{}\n{COMMAND_INDENT}{}\n",
            env::consts::ARCH,
            heddle.display(),
            plugins.display()
        ),
    };
    format!(
        "To add a node, run this command on it within 24 hours:\n{}On a host without Heddle, {without_heddle}",
        as_root("heddle")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(sudo: &str, source: &BinarySource) -> Vec<String> {
        let text = text("TOKEN", sudo, source);
        let indented = text.lines().filter_map(|line| line.strip_prefix("    "));
        indented.map(str::to_owned).collect()
    }

    #[test]
    fn ports_follow_the_need_for_encryption() {
        let mut config = Config::default();
        let private = conditions(&config, None, false);
        assert!(private.ends_with("allow UDP 7946, 7947, 8472 and TCP 7946"));
        let exposed = conditions(&config, None, true);
        assert!(exposed.ends_with("allow UDP 7946, 7950 and TCP 7946"));
        config.public_address = "home.example.org".parse().ok();
        let forwarded = conditions(&config, None, false);
        assert!(forwarded.contains("forward UDP 7946, 7950 and TCP 7946"));
    }

    #[test]
    fn invitation_uses_the_install_script_of_the_release() {
        let release = BinarySource::Release("https://example.org/v1".into());
        assert_eq!(
            commands("sudo ", &release),
            [
                "echo TOKEN | sudo heddle join -",
                r#"echo TOKEN | sudo sh -c "$(curl -fsSL https://example.org/v1/install.sh)" sh join -"#,
            ]
        );
    }

    #[test]
    fn invitation_lists_local_binaries_without_a_release_url() {
        let files = BinarySource::Files {
            heddle: "/usr/bin/heddle".into(),
            plugins: "/opt/cni/bin/heddle-cni".into(),
        };
        assert_eq!(
            commands("", &files),
            [
                "echo TOKEN | heddle join -",
                "/usr/bin/heddle",
                "/opt/cni/bin/heddle-cni"
            ]
        );
    }
}
