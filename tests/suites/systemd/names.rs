//! systemd holds the sockets of the DNS server.
use anyhow::ensure;
use lab::probe::dns::Client;
use lab::{Result, wait};

use super::host::{DEB, Host, TIMEOUT};

pub fn dns_sockets_survive_reloads_restarts_and_crashes() -> Result {
    let (host, _fabric) = Host::single("names", DEB)?;
    host.set("names", "true")?;
    host.sh("systemctl start heddle")?;
    host.wait_ready(0)?;
    let pod = host.add_pod()?;
    host.sh(&format!("heddle names add web {}", pod.addresses[0]))?;
    let gateway = host.sh("ip -n web route show default | cut -d ' ' -f 3")?;
    let client = Client::new(&pod.space, gateway.trim().parse()?)?;
    let expect_stored = |is_stored: bool| {
        wait::until(TIMEOUT, "the stored sockets", || {
            ensure!((host.property("NFileDescriptorStore")? != "0") == is_stored);
            Ok(())
        })
    };
    let sockets = || host.sh("ss -Hltune sport = 7954 | grep -o 'ino:[0-9]*' | sort");
    expect_stored(true)?;
    let before = sockets()?;
    for (grace, command) in [
        ("301", "reload"),
        ("302", "restart"),
        ("303", "reload"),
        ("304", "kill --signal=KILL"),
    ] {
        host.set("grace_seconds", grace)?;
        host.sh(&format!("systemctl {command} heddle"))?;
        assert_eq!(
            client.resolve("web.heddle.internal.")?,
            pod.addresses[..1],
            "{command}"
        );
        host.wait_ready(0)?;
        assert_eq!(sockets()?, before, "{command}");
    }
    host.sh("test ! -e /run/heddle/dns-keeper.sock")?;
    host.set("names", "false")?;
    // A reload refuses this change while a container runs.
    host.sh("systemctl restart heddle")?;
    expect_stored(false)?;
    assert_eq!(sockets()?, "");
    Ok(())
}
