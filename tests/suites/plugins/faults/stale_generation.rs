//! nftables transactions that always fail, because the ruleset changes between reading its
//! generation and committing.
use anyhow::ensure;
use lab::inspect::{ruleset, sh};
use lab::whole_chain::{WholeChain, reset};
use lab::{Call, Pod, Result, conf};

/// The number of attempts after which a plugin stops retrying the whole transaction.
const MAX_ATTEMPTS: usize = 20;

/// Makes a call and changes the ruleset each time it has read the generation; returns how often it
/// did.
fn send_with_changing_ruleset(chain: &WholeChain, call: &Call) -> Result<usize> {
    let mut reads = 0;
    let reply = call.send_stopping("sendto", |line| {
        if line.contains("NFT_MSG_GETGEN") {
            reads += 1;
            let verb = if reads % 2 == 1 { "add" } else { "delete" };
            sh(chain.node.space(), &format!("nft {verb} table inet other"))?;
        }
        Ok(())
    })?;
    if reads % 2 == 1 {
        sh(chain.node.space(), "nft delete table inet other")?;
    }
    reply.done()?;
    Ok(reads)
}

/// The lines of the ruleset that contain a pod's name.
fn rules_of(chain: &WholeChain, pod: &Pod) -> Result<Vec<String>> {
    let rules = ruleset(chain.node.space())?;
    let of = format!("/{}/", pod.name());
    let lines = rules.lines().filter(|line| line.contains(&of));
    Ok(lines.map(str::to_owned).collect())
}

/// After the last attempt DEL deletes element by element and succeeds; GC removes the remaining
/// chains.
pub fn del_succeeds_when_the_ruleset_keeps_changing() -> Result {
    let chain = WholeChain::new(conf::dual_stack())?;
    let before = chain.snapshot()?;
    let pod = chain.node.pod("x")?;
    let mut exhausted = Vec::new();
    for plugin in (0..chain.confs.len()).rev() {
        let call = chain.del_after_add(plugin, &pod)?;
        let count = rules_of(&chain, &pod)?.len();
        let reads = send_with_changing_ruleset(&chain, &call)?;
        chain.del_down_from(plugin, &pod, None)?;
        let left = rules_of(&chain, &pod)?;
        let kind = &chain.confs[plugin]["type"];
        ensure!(left.is_empty(), "{kind} left {left:#?} of {count} rules");
        if reads >= MAX_ATTEMPTS {
            exhausted.push(kind.as_str().unwrap_or_default());
        }
        chain.gc(&[])?;
        reset(&pod)?;
        chain.snapshot()?.same_as(&before)?;
    }
    ensure!(
        exhausted == ["firewall", "portmap", "bridge"],
        "plugins that used all attempts: {exhausted:?}"
    );
    Ok(())
}
