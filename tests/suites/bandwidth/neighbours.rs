//! Qdiscs and filters that another plugin has added to the host end.
use lab::Plugins;

use super::*;

pub fn other_plugins_qdiscs_and_filters_stay() -> Result {
    const FILTER: &str = "filter add dev LINK parent ffff: prio 7 u32 match ip src 203.0.113.1";
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let link = pod.host_link()?;
    let tc = |words: &str| {
        sh(
            chain.node.space(),
            &format!("tc {words}").replace("LINK", link),
        )
    };
    let listed = || tc("qdisc show dev LINK; tc filter show dev LINK ingress");
    let to_pod = bandwidth(json!({"ingressRate": 50 * MBIT}));
    let from_pod = bandwidth(json!({"egressRate": 50 * MBIT}));

    // An empty ingress qdisc is shared, and a later plugin's filter outlasts DEL.
    tc("qdisc add dev LINK ingress")?;
    chain.add(&from_pod, &pod)?;
    tc(FILTER)?;
    chain.check(&from_pod, &pod)?;
    chain.del(&from_pod, &pod)?;
    let before = listed()?;
    ensure!(
        before.contains("pref 7") && !before.contains("mirred"),
        "{before}"
    );

    // The redirect would bypass that filter. The other direction is independent of it.
    let (code, message) = chain.rejected_add(&from_pod, &pod)?;
    ensure!(code == 7 && message.contains(link), "{code}: {message}");
    chain.add(&to_pod, &pod)?;
    chain.del(&to_pod, &pod)?;
    assert_eq!(listed()?, before);

    // A udev rule may give every link a root qdisc. Only a limit that needs its place replaces it.
    tc("qdisc add dev LINK root tbf rate 1mbit burst 10k latency 5ms")?;
    let before = listed()?;
    chain.del(&to_pod, &pod)?;
    assert_eq!(listed()?, before);
    chain.add(&to_pod, &pod)?;
    chain.check(&to_pod, &pod)
}

pub fn two_entries_limit_one_direction_each() -> Result {
    let chain = Chain::new()?;
    let pod = chain.attach("pod")?;
    let confs = ["ingressRate", "egressRate"].map(|key| bandwidth(json!({key: 50 * MBIT})));
    for conf in confs.iter().cycle().take(3) {
        chain.add(conf, &pod)?;
    }
    confs.iter().try_for_each(|conf| chain.check(conf, &pod))
}

pub fn check_accepts_the_limits_of_the_reference_plugin() -> Result {
    let both = |rate: u64, burst: u64| json!({"ingressRate": rate, "ingressBurst": burst, "egressRate": rate, "egressBurst": burst});
    let from_runtime = |limits: Value| json!({"runtimeConfig": {"bandwidth": limits}});
    let only_ingress = json!({"ingressRate": 12_345_678, "ingressBurst": MBIT});
    let chain = Chain::new()?;
    let cases = [
        both(12_345_678, MBIT),
        // The bursts of kubelet and containerd.
        from_runtime(both(MBIT, (1 << 31) - 1)),
        from_runtime(both(100 * MBIT, (1 << 32) - 1)),
        // It ignores the runtime's limits here.
        conf::with(only_ingress, from_runtime(both(MBIT, MBIT))),
    ];
    for (number, changes) in cases.into_iter().enumerate() {
        let mut pod = chain.attach(&format!("pod{number}"))?;
        pod.result["cniVersion"] = "1.0.0".into();
        let conf = conf::with(bandwidth(changes), json!({"cniVersion": "1.0.0"}));
        let reference = Plugins::reference(&chain.node);
        let added = reference.add(&with_prev(&conf, &pod.result), &pod.pod)?;
        pod.result = added.result()?;
        chain.check(&conf, &pod).with_context(|| conf.to_string())?;
        let damage = match pod.result["interfaces"][3]["name"].as_str() {
            Some(ifb) => format!("ip link set {ifb} down"),
            None => format!("tc qdisc delete dev {} root", pod.host_link()?),
        };
        sh(chain.node.space(), &damage)?;
        chain.check_failure(&conf, &pod).context(damage)?;
    }
    Ok(())
}
