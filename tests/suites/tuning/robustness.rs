//! Invalid input, CHECK, GC, DEL in every state, concurrency and failing system calls.
use lab::Plugins;

use super::*;

pub fn sysctls_outside_the_allowlist_are_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let write_allowlist = |text: &str| {
        chain.node.run(|| -> Result {
            fs::create_dir_all("/etc/cni/tuning")?;
            Ok(fs::write("/etc/cni/tuning/allowlist.conf", text)?)
        })
    };
    let conf = tuning(json!({"sysctl": {"net.ipv4.conf.IFNAME.proxy_arp": "1"}}));
    write_allowlist("^net\\.core\\..*$\n\n")?;
    let (code, message) = chain.rejected_add(&conf, &pod)?;
    for part in [
        "net.ipv4.conf.IFNAME.proxy_arp",
        "/etc/cni/tuning/allowlist.conf",
    ] {
        ensure!(code == 7 && message.contains(part), "{code}: {message}");
    }
    ensure!(!chain.plugins.status(&conf)?.is_success());
    write_allowlist("[")?;
    let (_, message) = chain.rejected_add(&conf, &pod)?;
    ensure!(message.contains("regular expression"), "{message}");
    write_allowlist("^net\\.core\\..*$\n  ^net.ipv4.conf.IFNAME.[a-z_]*$  \n[")?;
    chain.add(&conf, &pod)?;
    chain.plugins.status(&conf)?.done()?;
    chain.del(&conf, &pod)
}

/// A namespace that cannot be opened temporarily is not treated as deleted.
pub fn del_keeps_the_backup_while_the_netns_cannot_be_opened() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = tuning(json!({"sysctl": {"net.ipv4.conf.IFNAME.proxy_arp": "1"}}));
    chain.add(&conf, &pod)?;
    chain
        .node
        .run(|| std::os::unix::fs::symlink("/run/loop", "/run/loop"))?;
    let conf_with_result = with_prev(&conf, &pod.result);
    let reply = chain
        .plugins
        .call("DEL", &conf_with_result)
        .pod(&pod.pod)
        .netns("/run/loop")
        .send()?;
    let (_, message) = reply.failure()?;
    ensure!(message.contains("/run/loop"), "{message}");
    chain.del(&conf, &pod)?;
    assert_eq!(sysctl(&pod, "ipv4/conf/eth0/proxy_arp")?, "0");
    Ok(())
}

pub fn invalid_configurations_are_rejected() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    for (changes, part) in [
        (json!({"sysctl": {"kernel.panic": "1"}}), "kernel.panic"),
        (json!({"sysctl": {"net/../kernel/panic": "1"}}), "below net"),
        (
            json!({"sysctl": {"net.ipv4.no_settings": "1"}}),
            "net.ipv4.no_settings",
        ),
        (
            json!({"sysctl": {"net.ipv4.ip_forward": 1}}),
            "sysctl.net.ipv4.ip_forward",
        ),
        (json!({"mac": "nonsense"}), "nonsense"),
        (json!({"mac": "01:00:00:00:00:01"}), "01:00:00:00:00:01"),
        (json!({"mtu": -1}), "mtu"),
        (json!({"txQLen": "x"}), "txQLen"),
    ] {
        let (code, message) = chain.rejected_add(&tuning(changes), &pod)?;
        ensure!(
            code == 7 && message.contains(part),
            "{code}: {message} lacks {part:?}"
        );
    }
    // Settings that were applied before a failing one are reverted.
    let own_files = ["/run/cni"];
    let before = chain.snapshot()?.without(&own_files);
    let conf = tuning(json!({"sysctl": {"net.ipv4.conf.IFNAME.proxy_arp": "1"}, "mtu": 10}));
    let reply = chain
        .plugins
        .add(&with_prev(&conf, &pod.result), &pod.pod)?;
    let (_, message) = reply.failure()?;
    ensure!(message.contains("MTU"), "{message}");
    chain.snapshot()?.without(&own_files).same_as(&before)?;
    assert_eq!(sysctl(&pod, "ipv4/conf/eth0/proxy_arp")?, "0");
    let (code, message) = chain
        .plugins
        .add(&full_configuration(), &pod.pod)?
        .failure()?;
    ensure!(
        code == 7 && message.contains("chained"),
        "{code}: {message}"
    );
    // A configuration without settings succeeds without a namespace.
    let no_settings = with_prev(&tuning(json!({})), &pod.result);
    assert_eq!(
        chain.plugins.add(&no_settings, &pod.pod)?.result()?,
        pod.result
    );
    Ok(())
}

pub fn check_detects_each_changed_setting() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let conf = full_configuration();
    chain.add(&conf, &pod)?;
    let host_end = format!("ip link set {} mtu 1400", pod.host_link()?);
    for (place, damage, part) in [
        (
            pod.pod.space(),
            "ip link set eth0 address 02:00:00:00:00:78",
            "MAC",
        ),
        (pod.pod.space(), "ip link set eth0 mtu 1299", "MTU"),
        (chain.node.space(), &host_end, pod.host_link()?),
        (
            pod.pod.space(),
            "ip link set eth0 promisc off",
            "promiscuous",
        ),
        (
            pod.pod.space(),
            "ip link set eth0 allmulticast off",
            "allmulticast",
        ),
        (
            pod.pod.space(),
            "ip link set eth0 txqueuelen 5",
            "queue length",
        ),
        (
            pod.pod.space(),
            "echo 0 > /proc/sys/net/ipv4/conf/eth0/proxy_arp",
            "proxy_arp",
        ),
    ] {
        chain
            .check(&conf, &pod)
            .with_context(|| damage.to_owned())?;
        sh(place, damage)?;
        let message = chain
            .check_failure(&conf, &pod)
            .with_context(|| damage.to_owned())?;
        ensure!(message.contains(part), "{damage}: {message}");
        chain.add(&conf, &pod)?;
    }
    chain.del(&conf, &pod)
}

pub fn gc_removes_only_stale_attachments() -> Result {
    let chain = Chain::new()?;
    let (live, stale, other) = (
        chain.attach("live")?,
        chain.attach("stale")?,
        chain.attach("other")?,
    );
    let conf = tuning(json!({"mtu": 1300}));
    chain.add(&conf, &live)?;
    chain.add(&tuning(json!({"mtu": 1300, "name": "other"})), &other)?;
    let files = || -> Result<Vec<String>> {
        let listed = chain.node.run(|| fs::read_dir("/run/cni/tuning"))?;
        let mut names: Vec<_> = listed
            .map(|file| Ok(file?.file_name().to_string_lossy().into_owned()))
            .collect::<Result<_>>()?;
        names.sort();
        Ok(names)
    };
    chain.add(&conf, &stale)?;
    chain
        .node
        .run(|| fs::write("/run/cni/tuning/reference_eth0.json", "{\"mtu\":1500}"))?;
    chain.plugins.call("GC", &conf).send()?.done()?;
    assert_eq!(files()?.len(), 4);
    for _ in 0..2 {
        chain.plugins.gc(&conf, &[("live", "eth0")])?.done()?;
        assert_eq!(
            files()?,
            ["live_eth0.json", "other_eth0.json", "reference_eth0.json"]
        );
    }
    Ok(())
}

/// A node that switches from the reference plugins while pods run.
pub fn backup_of_the_reference_plugin_is_restored() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let before = ip_one(pod.pod.space(), "link show dev eth0")?;
    sh(
        pod.pod.space(),
        "ip link set eth0 mtu 1300 address 02:00:00:00:00:77 allmulticast on",
    )?;
    let backup = json!({"mac": before["address"], "promisc": false, "mtu": 1500, "allmulti": false, "txQLen": 1000});
    chain.node.run(|| -> Result {
        fs::create_dir_all("/run/cni/tuning")?;
        Ok(fs::write(
            "/run/cni/tuning/pod_eth0.json",
            backup.to_string(),
        )?)
    })?;
    chain.del(&tuning(json!({})), &pod)?;
    assert_eq!(ip_one(pod.pod.space(), "link show dev eth0")?, before);
    ensure!(
        !chain
            .node
            .run(|| fs::exists("/run/cni/tuning/pod_eth0.json"))?
    );
    Ok(())
}

/// The reference plugin leaves the host end's MTU alone.
pub fn check_accepts_a_pod_of_the_reference_plugin() -> Result {
    let chain = Chain::new()?;
    let mut pod = chain.attach("pod")?;
    pod.result["cniVersion"] = "1.0.0".into();
    let conf = conf::with(full_configuration(), json!({"cniVersion": "1.0.0"}));
    let reference = Plugins::reference(&chain.node);
    let added = reference.add(&with_prev(&conf, &pod.result), &pod.pod)?;
    pod.result = added.result()?;
    // Release 1.1.1 lacks the key txQLen.
    sh(pod.pod.space(), "ip link set eth0 txqueuelen 77")?;
    chain.check(&conf, &pod)?;
    sh(pod.pod.space(), "ip link set eth0 mtu 1500")?;
    chain.check_failure(&conf, &pod).map(drop)
}

pub fn del_succeeds_when_the_mtu_cannot_be_restored() -> Result {
    let chain = Chain::new()?;
    let macvlan = conf::plugin("macvlan", json!({"master": "up0"}));
    let pod = chain.attach_to(&macvlan, "pod")?;
    let conf = tuning(json!({"mtu": 1300, "txQLen": 77}));
    let show_link = || ip_one(pod.pod.space(), "link show dev eth0");
    let before = show_link()?;
    chain.add(&conf, &pod)?;
    sh(chain.node.space(), "ip link set up0 mtu 1400")?;
    chain.del(&conf, &pod)?;
    let after = show_link()?;
    assert_eq!(after["mtu"], 1300);
    assert_eq!(after["txqlen"], before["txqlen"]);
    Ok(())
}

/// Link settings do, as with the reference plugin: a device can outlast the pod.
pub fn sysctls_need_no_backup() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    sh(
        chain.node.space(),
        "mkdir -p /run/cni/tuning; mount -t tmpfs -o ro tmpfs /run/cni/tuning",
    )?;
    let conf = tuning(json!({"sysctl": {"net.ipv4.conf.IFNAME.proxy_arp": "1"}}));
    chain.add(&conf, &pod)?;
    assert_eq!(sysctl(&pod, "ipv4/conf/eth0/proxy_arp")?, "1");
    chain.check(&conf, &pod)?;
    chain.del(&conf, &pod)?;
    let (code, message) = chain.rejected_add(&tuning(json!({"mtu": 1300})), &pod)?;
    ensure!(code == 5, "{code}: {message}");
    Ok(())
}

/// A chain on which `tuning` has run before, so that its directory exists.
pub fn chain_used_before() -> Result<Chain> {
    let chain = Chain::new()?;
    let pod = chain.attach("chain_used_before")?;
    chain.add(&full_configuration(), &pod)?;
    chain.del(&full_configuration(), &pod)?;
    chain.detach(&pod)?;
    Ok(chain)
}

pub fn del_succeeds_in_every_netns_state() -> Result {
    chain_used_before()?.ensure_del_succeeds(&full_configuration())
}

pub fn add_is_undone_when_a_system_call_fails() -> Result {
    chain_used_before()?.ensure_failed_add_is_undone(&full_configuration())
}

pub fn concurrent_calls_succeed() -> Result {
    chain_used_before()?.ensure_concurrent_calls_succeed(|_| full_configuration())
}
