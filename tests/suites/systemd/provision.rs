//! `heddle provision` with OpenSSH, sudo, systemd and Docker: `make test-provision`.

mod descriptions;
mod interruptions;
mod logins;
mod upgrades;

use anyhow::{Context, ensure};
use lab::releases::PREVIOUS;
use lab::systemd::site::{self, Site, results};
use lab::{Case, Need, Result, cases, wait};
use serde_json::Value;

use super::host::TIMEOUT;

const HOSTS: &str = "host1 host2 host3";
const PASSWORD: &str = "it's $ecret";
/// A login shell that is not POSIX, and prints on both streams, without a final line feed.
const NOISY_LOGIN: &str = r#"
chsh --shell /usr/bin/fish ops
echo 'printf "\e]0;title\a\n" >&2; printf "{ welcome"' >/etc/fish/conf.d/greeting.fish"#;
/// Records the command line of each `heddle join`, which runs long enough to be seen.
const WATCH_PROCESSES: &str = r#"systemd-run sh -c 'while sleep 0.05; do
    grep -ahsz -A 3 "^joi[n]$" /proc/[0-9]*/cmdline >>/root/seen; done'"#;

pub fn cases() -> Vec<Case> {
    let cases = cases![
        site::NEEDS;
        interruptions::killed_runs_finish_when_repeated,
        interruptions::locks_end_with_the_workstation_and_never_block_each_other,
        interruptions::last_host_is_told_how_to_leave,
        descriptions::one_line_creates_and_repairs_a_cluster,
        descriptions::differing_networks_and_partial_changes_are_refused,
        descriptions::hosts_with_a_read_only_usr_work,
        descriptions::running_cluster_is_encrypted_without_loss: [Need::Link("wireguard")],
        logins::passwords_are_asked_for_one_at_a_time,
        upgrades::crashing_build_is_rolled_back_or_replaced: [Need::Release(PREVIOUS)],
        upgrades::hosts_return_to_the_previous_release: [Need::Release(PREVIOUS)],
        upgrades::previous_release_loses_no_packet: [Need::Release(PREVIOUS)],
        upgrades::host_without_peers_stops_each_run: [Need::Release(PREVIOUS)],
        upgrades::public_hosts_need_tunnels_or_trusted_networks: [Need::Release(PREVIOUS)],
        fresh_hosts_become_a_cluster_once,
        reinstalled_first_host_rejoins,
        refusals_change_nothing,
    ];
    Case::group("provision", cases)
}

fn fresh_hosts_become_a_cluster_once() -> Result {
    let site = Site::new(3)?;
    let [first, second, third] = &site.hosts[..] else {
        unreachable!()
    };
    first.sh("rm /usr/bin/sudo")?;
    second.write("/etc/sudoers.d/ops", "ops ALL=(ALL) ALL\n")?;
    let account = format!("ops:{PASSWORD}\n");
    second.command("chpasswd")?.stdin(account).ok()?;
    third.sh(NOISY_LOGIN)?;
    third.sh(WATCH_PROCESSES)?;
    let arguments = "--init root@host1 host2 ssh://ops@host3:22";
    let command = format!("dist/heddle provision {arguments}");

    assert!(site.refusal(arguments)?.contains("sudo needs a password"));
    assert!(site.refusal("--init host1")?.contains("connect as root@"));
    let screen = site.type_into(&command, &["wrong\\n"; 3])?.stdout;
    assert!(screen.contains("3 incorrect password attempts"), "{screen}");
    assert!(!screen.contains("connect as root@"), "{screen}");
    let screen = site.type_into(&format!("{command}; stty -a"), &["half\\003"])?;
    let screen = screen.stdout;
    assert!(screen.contains(" echo ") && !screen.contains("-isig"));
    let screen = site.type_into(&command, &["\\004"])?.stdout;
    assert!(screen.contains("no password was entered"), "{screen}");

    let keys = format!("{PASSWORD}\\n");
    let output = site.type_into(&command, &["wrong\\n", &keys])?;
    ensure!(output.status.success(), "{output:#?}");
    assert!(output.stdout.contains("did not accept the password"));
    assert!(results(&output).ends_with(&["created", "joined", "joined"]));
    for forbidden in [PASSWORD, "heddle1_", "\x1b"] {
        assert!(!output.stdout.contains(forbidden), "{output:#?}");
    }
    third.sh("grep -aq join /root/seen")?;
    for host in &site.hosts {
        let logs = host.sh("journalctl --all; cat /root/seen || true")?;
        assert!(!logs.contains("heddle1_"));
        assert_eq!(host.sh("heddle token list --json")?.trim(), "[]");
    }
    site.expect_containers_to_connect()?;

    let before = site.states()?;
    let output = site.type_into(&command, &[&keys])?;
    ensure!(output.status.success(), "{output:#?}");
    assert_eq!(results(&output), ["unchanged"; 3]);
    assert!(!output.stdout.contains("uploading"));
    assert_eq!(site.states()?, before);
    site.expect_no_uploads()
}

fn reinstalled_first_host_rejoins() -> Result {
    let mut site = Site::new(3)?;
    // A duplicate hostname gets a suffix.
    site.hosts[2].sh("hostname host2")?;
    let init = format!("--init {HOSTS}");
    site.expect(&init, &["created", "joined", "joined"])?;
    wait::until(TIMEOUT, "three electors", || {
        let list: Value = serde_json::from_str(&site.hosts[1].sh("heddle electors --json")?)?;
        let count = list["electors"].as_array().map(Vec::len);
        ensure!(count == Some(3) && list["change"] == "complete", "{list}");
        Ok(())
    })?;

    drop(site.hosts.remove(0));
    site.hosts.insert(0, site.fresh_host(1)?);
    let refusal = site.refusal("host1")?;
    assert!(refusal.contains("no listed host is in"), "{refusal}");
    site.expect(&init, &["joined", "unchanged", "unchanged"])?;

    // A host that has left still has the binaries and a key. The installed command adds it again.
    site.hosts[2].sh("heddle leave")?;
    site.laptop.sh("/root/dist/heddle install --daemon")?;
    let output = site.run("/usr/local/bin/heddle provision host3 host1", &[])?;
    assert_eq!(results(&output), ["joined", "unchanged"], "{output:#?}");
    site.expect_containers_to_connect()
}

fn refusals_change_nothing() -> Result {
    let site = Site::new(3)?;
    let expect = |arguments: &str, message: &str| {
        let refusal = site.refusal(arguments)?;
        ensure!(refusal.contains(message), "{arguments}: {refusal}");
        Ok(())
    };
    let before = site.states()?;
    let planned = ["would create the cluster", "would join"];
    site.expect("--init --dry-run host1 host2", &planned)?;
    assert_eq!(site.states()?, before);

    let third = &site.hosts[2];
    expect(
        "--init host1 192.168.1.1",
        "192.168.1.1 port 22: Connection refused",
    )?;
    expect("--init host1 root@192.168.1.11", "the same host as host1")?;
    third.write("/usr/local/bin/uname", "#!/bin/sh\necho Linux riscv64\n")?;
    third.sh("chmod +x /usr/local/bin/uname")?;
    expect("--init host1 host3", "no binaries for Linux riscv64")?;
    third.sh("rm /usr/local/bin/uname; mount -t tmpfs -o size=1m,mode=755 small /usr/local")?;
    let full = site.refusal("--init host1 host3")?;
    assert!(
        full.contains("/usr/local/") && full.contains("No space left"),
        "{full}"
    );
    third.sh("umount /usr/local; ip route add 10.42.0.0/16 via 192.168.3.1")?;
    expect("--init host1 host3", "contains 10.42.0.0/16")?;

    site.expect("--init host1", &["created"])?;
    site.expect("--init host2", &["created"])?;
    expect(HOSTS, "different clusters (host1; host2)")?;
    site.hosts[0].sh("systemctl stop heddle")?;

    // The facts need no daemon, and reveal no key.
    let facts = site.hosts[0].sh("heddle facts --json")?;
    let settings: toml::Table = site.hosts[0].sh("cat /etc/heddle/heddle.toml")?.parse()?;
    let key = settings["keys"][0].as_str().context("no gossip key")?;
    assert!(!facts.contains(key));
    let facts: Value = serde_json::from_str(&facts)?;
    assert_eq!(facts["cluster"]["standing"], "member");
    assert_eq!(facts["daemon"], Value::Null);

    // To imitate an unsupported release, replace the installed binary with a script.
    site.hosts[0].sh("systemctl start heddle; systemctl restart heddle-docker
        ip netns add web; heddle cnitool add heddle /run/netns/web
        rm /usr/local/bin/heddle")?;
    site.hosts[0].write("/usr/local/bin/heddle", "#!/bin/sh\necho heddle 0.0.9\n")?;
    site.hosts[0].sh("chmod +x /usr/local/bin/heddle")?;
    expect("host3 host1", "host1: it has Heddle 0.0.9 and running")
}
