//! Pods that the reference plugin has attached, with either variant of iptables.
use lab::Plugins;

use super::*;

const VARIANTS: [&str; 2] = ["nft", "legacy"];

/// Nomad's configuration, with a policy that all releases of the reference plugin support.
fn configuration() -> Value {
    firewall(json!({
        "backend": "iptables", "iptablesAdminChainName": "NOMAD-ADMIN", "ingressPolicy": "same-bridge",
    }))
}

/// ADD of the reference plugin, on a host whose `iptables` is this variant.
pub fn add(chain: &Chain, variant: &str, conf: &Value, pod: &Attached) -> Result {
    let script = format!(
        "mkdir -p /run/variant; for name in iptables ip6tables; do\n\
         ln -sf $(command -v $name-{variant}) /run/variant/$name; done"
    );
    sh(chain.node.space(), &script)?;
    let version = json!({"cniVersion": "1.0.0"});
    let result = conf::with(pod.result.clone(), version.clone());
    let conf = conf::with(with_prev(conf, &result), version);
    let call = Plugins::reference(&chain.node).call("ADD", &conf);
    call.pod(&pod.pod)
        .env("PATH", "/run/variant")
        .send()?
        .done()
}

pub fn check_accepts_reference_pods_until_a_rule_is_lost() -> Result {
    for variant in VARIANTS {
        let chain = Chain::new()?;
        let pod = chain.attach("pod")?;
        let conf = configuration();
        let run = |script: &str| sh(chain.node.space(), &script.replace("VARIANT", variant));
        run("iptables-VARIANT -P FORWARD DROP; ip6tables-VARIANT -P FORWARD DROP")?;
        add(&chain, variant, &conf, &pod)?;
        run("iptables-VARIANT-save >/run/rules4; ip6tables-VARIANT-save >/run/rules6")?;
        for damage in [
            "iptables-VARIANT -D FORWARD 1",
            "iptables-VARIANT -D FORWARD 2",
            "iptables-VARIANT -D CNI-FORWARD 1",
            "iptables-VARIANT -D CNI-FORWARD 2",
            "ip6tables-VARIANT -D CNI-FORWARD 3",
            "iptables-VARIANT -F CNI-ISOLATION-STAGE-1",
            "ip6tables-VARIANT -F CNI-ISOLATION-STAGE-2",
        ] {
            let what = || format!("{variant}: {damage}");
            chain.check(&conf, &pod).with_context(what)?;
            run(damage)?;
            chain.check_failure(&conf, &pod).with_context(what)?;
            run("iptables-VARIANT-restore </run/rules4; ip6tables-VARIANT-restore </run/rules6")?;
        }
        // Releases since 1.7 have this policy, and add one rule for it.
        let isolated = conf::with(conf, json!({"ingressPolicy": "isolated"}));
        chain.check_failure(&isolated, &pod)?;
        let rule = "-I CNI-ISOLATION-STAGE-1 -i cbr0 -o cbr0 -j DROP";
        run(&format!(
            "iptables-VARIANT {rule}; ip6tables-VARIANT {rule}"
        ))?;
        chain.check(&isolated, &pod)?;
    }
    Ok(())
}

/// Our ADD rejects such a policy, but the pod is running.
pub fn check_accepts_a_reference_policy_without_a_host_link() -> Result {
    let chain = Chain::new()?;
    let mut pod = chain.attach("pod")?;
    pod.result = without_host_links(&pod);
    add(&chain, "nft", &configuration(), &pod)?;
    chain.check(&configuration(), &pod)
}

pub fn leftover_reference_rules_do_not_hide_lost_rules() -> Result {
    for damage in [
        "iptables -F HEDDLE-HOSTPORTS",
        "nft delete table inet heddle_cni",
    ] {
        let chain = chain_with_forward_drop()?;
        let pod = chain.attach("pod")?;
        let conf = configuration();
        add(&chain, "nft", &conf, &pod)?;
        chain.add(&conf, &pod)?;
        sh(chain.node.space(), damage)?;
        chain.check_failure(&conf, &pod).context(damage)?;
    }
    Ok(())
}

pub fn del_keeps_the_administrators_rules_in_its_chain() -> Result {
    for variant in VARIANTS {
        let chain = Chain::new()?;
        let pod = chain.attach("pod")?;
        let conf = configuration();
        add(&chain, variant, &conf, &pod)?;
        let address = pod.address(0)?;
        let own = [
            format!("-A CNI-FORWARD -d {address}/32 -p tcp -m tcp --dport 80 -j ACCEPT"),
            format!("-A CNI-FORWARD -s {address}/32 -j DROP"),
        ];
        for rule in &own {
            sh(chain.node.space(), &format!("iptables-{variant} {rule}"))?;
        }
        chain.del(&conf, &pod)?;
        let listed = sh(chain.node.space(), &format!("iptables-{variant} -S"))?;
        let left = listed.lines().filter(|line| line.contains("/32"));
        assert_eq!(left.collect::<Vec<_>>(), own, "{variant}");
    }
    Ok(())
}
