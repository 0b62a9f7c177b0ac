use host_facts::differences::{ChangedSetting, Differences};
use host_facts::facts::{Daemon, Installed};

use super::*;

/// Builds a test host. It starts as a fresh host, and each word in `traits` modifies it in turn.
fn host(number: usize, traits: &str) -> SurveyedHost {
    let mut facts = Facts {
        version: VERSION.into(),
        node: format!("h{number}"),
        systemd: true,
        wireguard: true,
        addresses: vec![[192, 168, 0, u8::try_from(number).unwrap()].into()],
        routes: cidrs("0.0.0.0/0,10.0.0.0/8,192.168.0.0/24"),
        default_cidrs: cidrs("10.32.0.0/12"),
        ..Facts::default()
    };
    let mut detour = None;
    let mut wanted_version = VERSION;
    let mut differences = Differences::default();
    for word in traits.split(' ') {
        match word.split_once('=') {
            Some(("detour", address)) => detour = Some(address.parse().unwrap()),
            Some(("binaries", version)) => wanted_version = version,
            Some(("repair", what)) => differences.repairs.push(what.into()),
            Some(("network", name)) => differences.networks.push(name.into()),
            Some((kind @ ("own" | "shared"), key)) => differences.settings.push(ChangedSetting {
                key: key.into(),
                old_value: None,
                is_shared: kind == "shared",
            }),
            _ => apply(&mut facts, word),
        }
    }
    SurveyedHost {
        name: format!("h{number}").parse().unwrap(),
        facts,
        wanted_version: wanted_version.into(),
        heddle_sha256: "heddle".into(),
        plugins_sha256: "plugins".into(),
        detour,
        differences,
    }
}

fn apply(facts: &mut Facts, word: &str) {
    fn some<T>(part: &mut Option<T>) -> &mut T {
        part.as_mut().unwrap()
    }
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    match name {
        "fresh" => {}
        "member" => make_member(facts),
        "keys" => {
            some(&mut facts.cluster).key_fingerprints = value.split(',').map_into().collect();
        }
        "standing" => {
            some(&mut facts.cluster).standing = serde_json::from_value(value.into()).unwrap()
        }
        "etcd" => some(&mut facts.cluster).membership = MembershipKind::Etcd,
        "encrypted" => some(&mut facts.cluster).encryption = EncryptionMode::Required,
        "hidden" => some(&mut facts.cluster).hidden = true,
        "public" => some(&mut facts.cluster).public_address = Some(value.into()),
        "unconfigured" => facts.cluster = None,
        "old" => some(&mut facts.installed).sha256 = Some("old".into()),
        "old-plugins" => some(&mut facts.installed).plugins_sha256 = None,
        "installed" => some(&mut facts.installed).version = Some(value.into()),
        "plugins" => facts.plugins_version = Some(value.into()),
        "containers" => facts.containers = true,
        "packaged" => some(&mut facts.installed).packaged = true,
        "old-daemon" => some(&mut facts.daemon).sha256 = Some("old".into()),
        "running" => some(&mut facts.daemon).version = value.into(),
        "isolated" => some(&mut facts.daemon).reached_peers.clear(),
        "stopped" => facts.daemon = None,
        "unfinished" => facts.upgrade_unfinished = true,
        "crashing" => (facts.daemon, facts.is_unit_started) = (None, true),
        "knows" => some(&mut facts.daemon).peers = value.split(',').map_into().collect(),
        "tunnels" => some(&mut facts.daemon).encrypts_everything = true,
        "node" => facts.node = value.into(),
        "no-systemd" => facts.systemd = false,
        "no-wireguard" => facts.wireguard = false,
        "no-range" => facts.default_cidrs.clear(),
        "addresses" => facts.addresses = value.split(',').flat_map(str::parse).collect(),
        "trusts" => facts.trusted_networks = Some(cidrs(value)),
        "vpn" => facts.vpn_ranges = cidrs(value),
        "peer" => some(&mut facts.daemon).peer_addresses = vec![value.parse().unwrap()],
        "multicast" => some(&mut facts.cluster).multicast = true,
        "native" => some(&mut facts.cluster).native_routing = true,
        "obstacle" => some(&mut facts.cluster).tunnel_obstacle = Some(value.into()),
        "routes" => facts.routes = cidrs(value),
        _ => panic!("unknown trait {word}"),
    }
}

fn make_member(facts: &mut Facts) {
    facts.cluster = Some(Cluster {
        membership: MembershipKind::Gossip,
        standing: Some(MembershipState::Joined),
        key_fingerprints: vec!["a".into()],
        cidrs: cidrs("10.32.0.0/12"),
        encryption: EncryptionMode::Off,
        tunnel_obstacle: None,
        multicast: false,
        native_routing: false,
        public_address: None,
        hidden: false,
    });
    facts.installed = Some(Installed {
        version: Some(VERSION.into()),
        sha256: Some("heddle".into()),
        plugins_sha256: Some("plugins".into()),
        ..Installed::default()
    });
    facts.daemon = Some(Daemon {
        version: VERSION.into(),
        sha256: Some("heddle".into()),
        ready: true,
        reached_peers: vec!["peer".into()],
        ..Daemon::default()
    });
}

fn cidrs(list: &str) -> Vec<IpNetwork> {
    list.split_terminator(',')
        .map(|cidr| cidr.parse().unwrap())
        .collect()
}

fn options(words: &str) -> Options {
    let mut options = Options::default();
    for word in words.split_whitespace() {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name {
            "init" => options.init = true,
            "underlay" => options.underlay = Some(value.into()),
            "encrypt" => options.encrypt = true,
            "downgrade" => options.downgrade = true,
            "trust" => options.trusted_networks = Some(cidrs(value)),
            "set" => options.description.settings.push(value.parse().unwrap()),
            "cidr" => options.cidrs = cidrs(value),
            "public" => options.public_address = Some(value.parse().unwrap()),
            _ => panic!("unknown option {word}"),
        }
    }
    options
}

/// Plans a run, and formats the steps that are needed at its start. In `hosts`, `|` separates the
/// hosts.
fn planned(option_words: &str, hosts: &str) -> Result<String, Refusal> {
    let hosts = (1..).zip(hosts.split(" | "));
    let hosts = hosts
        .map(|(number, traits)| host(number, traits))
        .collect_vec();
    let options = options(option_words);
    let mut steps = plan(&hosts, &options)?;
    check_all_listed(&hosts, &options)?;
    steps.retain(|step| step.action.is_needed(&hosts[step.host], &options));
    let text = |Step { host, action }| match action {
        Action::Join { issuer } => format!("join h{} via h{}", host + 1, issuer + 1),
        _ => format!("{action:?} h{}", host + 1).to_lowercase(),
    };
    Ok(steps.into_iter().map(text).join(", "))
}

#[test]
fn plan_upgrades_creates_and_joins_in_order() {
    #[rustfmt::skip]
    let table = [
        ("init", "fresh | fresh | fresh", "create h1, join h2 via h1, join h3 via h1"),
        ("init", "member | member", ""),
        ("init encrypt cidr=10.32.0.0/12", "member encrypted", ""),
        ("init public=a.example", "member | member public=a.example", ""),
        // The first host was reinstalled, or has left the cluster and still has old binaries.
        ("init", "fresh | member", "join h1 via h2"),
        ("", "member old unconfigured stopped | member", "join h1 via h2"),
        ("", "fresh | member hidden | member isolated | member", "join h1 via h4"),
        ("", "member hidden old", "upgrade h1"),
        ("", "fresh | member old | member", "upgrade h2, join h1 via h2"),
        ("", "member old-daemon | member old-plugins", "upgrade h1, upgrade h2"),
        ("", "member old installed=0.7.0 running=0.7.0 containers", "upgrade h1"),
        ("", "member old installed=0.0.9 running=0.0.9 plugins=0.0.9", "upgrade h1"),
        // A host whose last upgrade did not finish is upgraded before any other host.
        ("", "member old | member unfinished", "upgrade h2, upgrade h1"),
        // Interrupted runs.
        ("init", "fresh | member standing=new stopped", "create h2, join h1 via h2"),
        ("init", "member | member standing=joining stopped", "join h2 via h1"),
        ("", "member | member standing=lost old-daemon", "join h2 via h1, upgrade h2"),
        // Rotated keys, and duplicate hostnames.
        ("", "member keys=a | member keys=b | member keys=a,b", ""),
        ("init", "fresh node=pi | fresh node=pi", "create h1, join h2 via h1"),
        ("", "member old packaged | member packaged unconfigured stopped", "join h2 via h1"),
        ("", "member no-systemd", ""),
        // Hosts with public addresses can join without an extra option.
        ("init", "addresses=203.0.113.1 | fresh", "create h1, join h2 via h1"),
        ("init public=a.example", "fresh | detour=203.0.113.1", "create h1, join h2 via h1"),
        // Exposed members get the new `trusted_networks` last.
        ("trust=0.0.0.0/0", "member addresses=203.0.113.1 | member | member old | member trusts=0.0.0.0/0 | fresh",
            "upgrade h3, trust h2, trust h3, trust h1, join h5 via h1"),
        // Hosts whose daemon keeps crashing are upgraded first. That includes a host that already
        // has the wanted binaries, because the upgrade restarts its daemon.
        ("", "member old | member old crashing | member crashing", "upgrade h2, upgrade h3, upgrade h1"),
        ("", "member network=pg own=a | member stopped repair=start", "repair h2, configure h1, createnetworks h1"),
        ("init", "own=a network=pg | own=a", "configure h1, create h1, configure h1, configure h2, join h2 via h1, configure h2, createnetworks h1"),
        ("", "member knows=h2,h9 own=a | member", "configure h1"),
        ("", "member knows=h2 shared=routing | member knows=h1", "configure h1"),
        ("", "member knows=h9 | shared=routing", "configure h2, join h2 via h1, configure h2"),
        // All members start their tunnels before any member requires encryption. New hosts join
        // last, and inherit the setting.
        ("encrypt", "member | member tunnels | member encrypted | fresh",
            "starttunnels h1, requireencryption h1, requireencryption h2, join h4 via h1"),
        ("encrypt", "member encrypted knows=h9", ""),
        ("downgrade", "member old binaries=0.7.0 | member old crashing binaries=0.7.0 | member installed=0.7.0 running=0.7.0 binaries=0.7.0",
            "downgrade h2, downgrade h1"),
        ("init cidr=10.48.0.0/12", "no-range | routes=10.42.0.0/16", "create h1, join h2 via h1"),
    ];
    for (options, hosts, expected) in table {
        let steps = planned(options, hosts).map_err(|refusal| refusal.to_string());
        assert_eq!(steps.as_deref(), Ok(expected), "{options}: {hosts}");
    }
}

#[test]
fn unsuitable_hosts_and_options_are_refused_with_the_cause() {
    #[rustfmt::skip]
    let table = [
        ("", "fresh | fresh", "no listed host is in a cluster"),
        ("", "member standing=new", "no listed host is in a cluster"),
        ("init", "member | member keys=b | fresh | member", "these hosts belong to different clusters (h1, h4; h2)"),
        ("init", "member | member keys=b standing=new", "these hosts belong to different clusters"),
        ("", "member hidden | fresh", "no listed node can invite"),
        ("init", "fresh | member standing=lost", "h2: it belongs to a cluster with no working node"),
        ("", "member stopped no-systemd", "h1: its daemon is not running"),
        ("", "member packaged crashing", "h1: its daemon keeps exiting"),
        ("", "member knows=h2,h3,h4 shared=routing | member", "all nodes must agree on \"routing\": also list h3, h4,"),
        ("encrypt", "member knows=h2", "all nodes must agree on \"encryption\": also list h2,"),
        ("downgrade", "member binaries=0.6.0", "h1: the binaries for this host are version 0.6.0"),
        ("downgrade", "member binaries=99.0.0", "h1: the binaries for this host are version 99.0.0"),
        ("downgrade", "member packaged binaries=0.7.0", "h1: it has a package of another version: install 0.7.0"),
        ("downgrade", "member | fresh", "h2: it is no node of a cluster"),
        ("", "member | member standing=ended", "h2: it was removed"),
        ("", "member | member node=h1", "h2: it has the same node name as h1"),
        ("init", "fresh | member etcd", "h2: it belongs to a cluster that `heddle init` did not"),
        ("init", "member unconfigured", "h1: it belongs to a cluster that `heddle init` did not"),
        ("", "member running=0.100.0", "h1: it has Heddle 0.100.0, which is newer"),
        ("init", "member unconfigured stopped installed=99.0.0", "h1: it has Heddle 99.0.0"),
        ("", "member old | member old installed=0.0.9 containers", "h2: it has Heddle 0.0.9 and running containers: upgrade it to 0.7.0 first, or stop its containers"),
        ("", "member old-daemon running=0.6.0 containers", "h1: it has Heddle 0.6.0 and running"),
        ("", "member stopped installed=0.0.9 containers", "h1: it has Heddle 0.0.9 and running"),
        ("", "member packaged installed=0.0.9 containers", "h1: it has Heddle 0.0.9 and running"),
        ("init", "fresh plugins=0.0.9 containers", "h1: it has Heddle 0.0.9 and running"),
        ("", "member packaged installed=0.7.0", "h1: it has a package of another version"),
        ("", "member packaged running=0.7.0", "h1: it has a package of another version"),
        ("init", "fresh | binaries=0.7.0", "h2: the binaries for this host are version 0.7.0"),
        ("init", "fresh | no-systemd", "h2: it does not run systemd"),
        ("", "member old no-systemd", "h1: it does not run systemd"),
        ("init encrypt", "member standing=new", "h1: it is in a cluster already, whose settings differ from --encrypt"),
        ("init cidr=10.48.0.0/12", "member", "h1: it is in a cluster already, whose settings differ from --cidr"),
        ("init public=a.example", "member", "h1: it is in a cluster already, whose settings differ from --public"),
        ("init underlay=wg0", "fresh | addresses=", "h2: it has no interface"),
        ("init", "no-range", "h1: it uses all the usual private ranges"),
        ("init", "fresh | routes=10.42.0.0/16", "h2: the cluster's range 10.32.0.0/12 contains 10.42.0.0/16"),
        ("", "member old | addresses=10.33.0.1", "h2: the cluster's range 10.32.0.0/12 contains"),
    ];
    for (options, hosts, expected) in table {
        let refusal = planned(options, hosts).expect_err(hosts).to_string();
        assert!(refusal.starts_with(expected), "{hosts}: {refusal}");
    }
}

#[test]
fn trusted_pairs_need_no_wireguard() {
    #[rustfmt::skip]
    let table = [
        ("init", "no-wireguard addresses=192.168.1.2,2001:db8:1::2 | no-wireguard addresses=192.168.2.2,2001:db8:2::2"),
        ("init public=a.example", "no-wireguard | no-wireguard"),
        ("init trust=203.0.113.0/24,192.168.0.0/16", "no-wireguard | no-wireguard addresses=203.0.113.2"),
        ("init", "no-wireguard addresses=203.0.113.1 trusts=203.0.113.0/24 | no-wireguard addresses=203.0.113.2"),
        ("trust=203.0.113.0/24", "member old no-wireguard multicast addresses=203.0.113.1 peer=203.0.113.2"),
        ("", "member old no-wireguard native addresses=203.0.113.1 | no-wireguard addresses=203.0.113.2"),
        ("", "member old no-wireguard obstacle=busy peer=192.168.0.2"),
        ("init underlay=ts0", "no-wireguard addresses=100.64.0.1 vpn=100.64.0.0/10 | no-wireguard addresses=100.64.0.2 vpn=100.64.0.0/10"),
        // `heddle join` selects the VPN by itself.
        ("", "member no-wireguard addresses=100.64.0.1 vpn=100.64.0.0/10 | no-wireguard addresses=203.0.113.2"),
    ];
    for (options, hosts) in table {
        let steps = planned(options, hosts);
        assert!(steps.is_ok(), "{options}: {hosts}: {steps:?}");
    }
}

#[test]
fn hosts_that_need_wireguard_must_be_able_to_start_it() {
    const MODULE: &str = "`modprobe wireguard`";
    #[rustfmt::skip]
    let table = [
        ("init", "fresh | no-wireguard addresses=203.0.113.2", "h2", "this node's address 203.0.113.2", MODULE),
        ("init underlay=eth0", "no-wireguard addresses=100.64.0.1", "h1", "this node's address 100.64.0.1", MODULE),
        ("init trust=203.0.113.0/24", "no-wireguard | addresses=203.0.113.2", "h1", "this node's address 192.168.0.1", MODULE),
        // The public address belongs to a joining host, or to a peer that is not on the command
        // line.
        ("", "member no-wireguard | addresses=203.0.113.2", "h1", "the peer's address 203.0.113.2", MODULE),
        ("", "member peer=203.0.113.9 | no-wireguard", "h2", "the peer's address 203.0.113.9", MODULE),
        ("", "member | member old no-wireguard peer=203.0.113.9", "h2", "the peer's address 203.0.113.9", MODULE),
        // Hosts in different private networks, which reach each other over the internet.
        ("init", "no-wireguard addresses=192.168.1.2,2001:db8:1::2 | addresses=192.168.2.2,2001:db8:2::2 detour=2001:db8:1::2", "h1", "2001:db8:1::2", MODULE),
        ("init", "no-wireguard addresses=192.168.1.2,2001:db8:1::2 | addresses=2001:db8:2::2", "h1", "the peer's address 2001:db8:2::2", MODULE),
        ("init public=a.example", "fresh | no-wireguard detour=203.0.113.1", "h2", "the peer's address 203.0.113.1", MODULE),
        ("", "member no-wireguard | member hidden", "h1", "the peer encrypts all its traffic", MODULE),
        ("", "member trusts= | no-wireguard", "h2", "is empty", MODULE),
        ("", "member old obstacle=busy addresses=203.0.113.1", "h1", "203.0.113.1", "but busy"),
        ("", "member multicast | addresses=203.0.113.2", "h2", "203.0.113.2", "multicast cannot be encrypted"),
    ];
    for (options, hosts, host, cause, obstacle) in table {
        let refusal = planned(options, hosts).expect_err(hosts).to_string();
        assert!(refusal.starts_with(host), "{hosts}: {refusal}");
        for part in [cause, obstacle, "--trusted-network CIDR"] {
            assert!(refusal.contains(part), "{hosts}: {refusal}");
        }
    }
    for (options, hosts) in [
        ("init encrypt", "fresh | no-wireguard"),
        ("", "member encrypted | no-wireguard"),
        ("encrypt", "member | member no-wireguard"),
    ] {
        let refusal = planned(options, hosts).expect_err(hosts).to_string();
        assert!(refusal.starts_with("h2") && refusal.contains(MODULE));
        assert!(!refusal.contains("--trusted-network"), "{refusal}");
    }
}
