//! The administrator's chain `CNI-ADMIN`, and what the last DEL leaves of the host's chains.
use super::*;

/// The chain applies to pods only: the other pod has no `firewall` in its chain.
pub fn rule_in_cni_admin_applies_to_running_pods() -> Result {
    for iptables in ["iptables", "iptables-legacy"] {
        let chain = Chain::new()?;
        let run = |arguments: &str| sh(chain.node.space(), &format!("{iptables} {arguments}"));
        // Otherwise the kernel has no table of iptables-legacy.
        run("-S")?;
        let (pod, other) = (chain.attach("pod")?, chain.attach("other")?);
        let conf = firewall(json!({}));
        chain.add(&conf, &pod)?;
        ensure!(connects_out(&pod, &chain, 0)?, "{iptables}: empty chain");
        run("-A CNI-ADMIN -p tcp --syn -j REJECT")?;
        ensure!(!connects_out(&pod, &chain, 0)?, "{iptables}: from the pod");
        ensure!(!reaches(chain.world.space(), &pod, 0)?, "{iptables}: to it");
        ensure!(
            connects_out(&other, &chain, 0)?,
            "{iptables}: other traffic"
        );
        chain.check(&conf, &pod)?;
        chain.del(&conf, &pod)?;
        let left = run("-S")?;
        ensure!(
            left.contains("-A CNI-ADMIN") && !left.to_lowercase().contains("heddle"),
            "{iptables}: {left}"
        );
    }
    Ok(())
}

pub fn last_del_removes_only_the_chains_that_add_created() -> Result {
    for preparation in [
        "true",
        "nft add table ip filter",
        "nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; }; }'",
        "iptables -N CNI-ADMIN",
        "iptables-legacy -S",
        "iptables-legacy -N CNI-ADMIN",
    ] {
        let chain = Chain::new()?;
        let pods = [chain.attach("one")?, chain.attach("two")?];
        sh(chain.node.space(), preparation)?;
        // Without the counters, which the node's own packets (IGMP, MLD) can change.
        let listed = || {
            sh(
                chain.node.space(),
                r"nft --stateless list ruleset; iptables-legacy-save | sed '/^#/d; s/ \[.*\]$//'",
            )
        };
        let before = listed()?;
        let conf = firewall(json!({}));
        for pod in &pods {
            chain.add(&conf, pod)?;
        }
        for pod in &pods {
            sh(chain.node.space(), "iptables -S CNI-ADMIN")?;
            chain.del(&conf, pod)?;
        }
        assert_eq!(listed()?, before, "{preparation}");
    }
    Ok(())
}

/// CHECK passes after `nft flush ruleset`, because no rule is left that could drop the pod's
/// packets.
pub fn repair_connects_pods_to_cni_admin() -> Result {
    for (loss, passes_check) in [
        (
            "iptables -P FORWARD DROP; iptables-save | sed /CNI-ADMIN/d | iptables-restore",
            false,
        ),
        ("nft flush ruleset", true),
    ] {
        let chain = Chain::new()?;
        let pod = chain.attach("pod")?;
        let conf = firewall(json!({}));
        chain.add(&conf, &pod)?;
        sh(chain.node.space(), loss)?;
        assert_eq!(chain.check(&conf, &pod).is_ok(), passes_check, "{loss}");
        let program = "/opt/cni/bin/heddle-cni";
        let repair = || chain.node.command(program).args(["repair"]).ok();
        ensure!(repair()?.contains("restored"), "{loss}");
        ensure!(repair()?.contains("in place"), "{loss}");
        ensure!(connects_out(&pod, &chain, 0)?, "{loss}");
        sh(chain.node.space(), "iptables -A CNI-ADMIN -j REJECT")?;
        ensure!(!connects_out(&pod, &chain, 0)?, "{loss}");
    }
    Ok(())
}
