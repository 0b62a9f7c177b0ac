//! One netlink message, answer or file operation of each plugin of a chain fails. ADD fails without
//! traces or succeeds completely. DEL and GC that report success have removed everything; after a
//! failure the next call does.
use anyhow::{Context, ensure};
use lab::whole_chain::WholeChain;
use lab::{Call, Pod, Reply, Result, Snapshot, conf, soak};

/// Errors for exhausted, broken, existing and busy resources.
const ERRORS: [&str; 6] = ["EIO", "ENOSPC", "EEXIST", "EBUSY", "ENOBUFS", "EINTR"];

struct Testbed {
    chain: WholeChain,
    pod: Pod,
    before: Snapshot,
}

impl Testbed {
    fn new() -> Result<Testbed> {
        let chain = WholeChain::new(conf::dual_stack())?;
        Ok(Testbed {
            pod: chain.node.pod("x")?,
            before: chain.snapshot()?,
            chain,
        })
    }

    fn ensure_clean(&self) -> Result {
        self.chain.snapshot()?.same_as(&self.before)?;
        self.chain.is_untouched(&self.pod)
    }

    /// Makes each operation of the call that `prepare` returns fail in turn. `verify` checks the
    /// state after each call.
    fn fail_each_operation(
        &self,
        what: &str,
        prepare: impl Fn() -> Result<Call>,
        verify: impl Fn(&Reply) -> Result,
    ) -> Result {
        let traced = prepare()?.traced().send()?;
        verify(&traced)?;
        let long = soak::is_on();
        let faults = traced.trace.failures(&ERRORS, long, !long);
        ensure!(!faults.is_empty(), "{what} changes nothing");
        let mut failed = 0;
        for fault in &faults {
            let one = || -> Result<bool> {
                let reply = prepare()?.fault(fault.clone()).send()?;
                ensure!(
                    reply.output.status.code().is_some(),
                    "the plugin was killed: {:?}",
                    reply.output
                );
                verify(&reply)?;
                Ok(!reply.is_success())
            };
            failed += usize::from(one().with_context(|| format!("{what}: {fault}"))?);
        }
        soak::print(&format!(
            "{what}: {} failures injected, {failed} reported, the others tolerated, no traces left",
            faults.len()
        ));
        Ok(())
    }
}

pub fn add_is_undone_when_an_operation_fails() -> Result {
    let testbed = Testbed::new()?;
    let Testbed { chain, pod, .. } = &testbed;
    // The short version leaves out `bridge`, which has its own case above.
    let first = usize::from(!soak::is_on());
    for plugin in first..chain.confs.len() {
        // The plugins before it run once.
        let previous = chain.add_up_to(plugin, pod)?;
        let before = chain.snapshot()?;
        let prepare = || Ok(chain.call("ADD", plugin, pod, previous.as_ref()));
        let verify = |reply: &Reply| {
            if reply.is_success() {
                let result = reply.result()?;
                let check = chain.call("CHECK", plugin, pod, Some(&result));
                check.send()?.done().context("CHECK after ADD")?;
                chain.call("DEL", plugin, pod, None).send()?.done()?;
            }
            chain.snapshot()?.same_as(&before)
        };
        testbed.fail_each_operation(
            &format!("ADD of {}", chain.confs[plugin]["type"]),
            prepare,
            verify,
        )?;
        chain.del_down_from(plugin, pod, None)?;
        testbed.ensure_clean()?;
    }
    Ok(())
}

pub fn del_is_completed_by_a_retry() -> Result {
    let testbed = Testbed::new()?;
    let Testbed { chain, pod, .. } = &testbed;
    for plugin in 0..chain.confs.len() {
        let prepare = || chain.del_after_add(plugin, pod);
        let verify = |reply: &Reply| {
            if !reply.is_success() {
                reply.failure()?;
                chain.del(pod, None)?;
            } else {
                chain.del_down_from(plugin, pod, None)?;
            }
            testbed.ensure_clean()
        };
        testbed.fail_each_operation(
            &format!("DEL of {}", chain.confs[plugin]["type"]),
            prepare,
            verify,
        )?;
    }
    Ok(())
}

/// GC removes a pod for which DEL was never called.
pub fn gc_is_completed_by_a_retry() -> Result {
    let testbed = Testbed::new()?;
    let Testbed { chain, pod, .. } = &testbed;
    for plugin in 0..chain.confs.len() {
        let prepare = || chain.gc_after_add(plugin, pod, &[]);
        let verify = |reply: &Reply| {
            if !reply.is_success() {
                reply.failure()?;
            }
            let is_done = |other: &usize| *other == plugin && reply.is_success();
            for other in (0..chain.confs.len()).filter(|other| !is_done(other)) {
                chain.gc_call(other, &[]).send()?.done()?;
            }
            lab::whole_chain::reset(pod)?;
            testbed.ensure_clean()
        };
        testbed.fail_each_operation(
            &format!("GC of {}", chain.confs[plugin]["type"]),
            prepare,
            verify,
        )?;
    }
    Ok(())
}
