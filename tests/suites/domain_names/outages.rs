//! A daemon that hangs, is killed or restarts, and a flushed ruleset.
use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::wait::TIMEOUT;
use lab::{Daemon, Result, repeat_during, wait};

use super::site::{Site, expect, host};
use crate::network_policy::attempt::Outcome::{Connected, Refused};

/// 100 queries per second.
const INTERVAL: Duration = Duration::from_millis(10);

pub fn dns_and_learned_addresses_do_not_need_the_daemon() -> Result {
    let mut site = Site::new(1, "domain_min_seconds = 600")?;
    site.allow(&["*.git.test"])?;
    let (dns, held) = (site.dns()?, site.dns()?);
    let learned = dns.resolve(&host(1))?;
    let without_daemon = |site: &Site, number| {
        expect(&site.client, &dns.resolve(&host(number))?, Refused)
            .and_then(|()| expect(&site.client, &learned, Connected))
    };

    site.node().pause(true)?;
    for _ in 0..200 {
        held.send("exact.test")?;
        sleep(INTERVAL);
    }
    without_daemon(&site, 2)?;
    site.node().pause(false)?;
    for _ in 0..200 {
        held.receive()?;
    }
    wait::until(TIMEOUT, "a new lease", || site.open(&host(3)))?;

    site.testbed.members[0].stop(true)?;
    without_daemon(&site, 4)?;
    site.testbed.members[0].start()?;
    site.testbed.wait_until_applied()?;
    expect(&site.client, &learned, Connected)?;
    wait::until(TIMEOUT, "the resolver", || site.open(&host(5)))?;
    ensure!(
        !site.node().log().contains("another program"),
        "{}",
        site.node().log()
    );

    // The listing of the policies can be loaded again.
    let node = site.node().node.space();
    sh(
        node,
        "nft list table inet heddle_policy | sed s/heddle_policy/copy/ | nft -c -f -; nft 'flush set inet heddle_policy resolved4; delete table inet heddle_domains'",
    )?;
    wait::until(TIMEOUT, "both tables", || {
        sh(node, "nft list table inet heddle_domains")?;
        expect(&site.client, &learned, Connected)
    })?;
    wait::until(TIMEOUT, "a new lease", || site.open(&host(6)).map(drop))
}

/// The kernel drops the held answers when a table is replaced, as after a drift.
pub fn repairs_of_tables_lose_no_query() -> Result {
    let site = Site::new(1, "")?;
    site.allow(&["*.git.test"])?;
    let (dns, node, mut number) = (site.dns()?, site.node().node.space(), 0_u16);
    let ask = || {
        number = number.wrapping_add(1);
        dns.resolve(&host(number)).map(drop)
    };
    repeat_during(ask, || {
        for table in ["heddle", "heddle_policy", "heddle_domains"].repeat(3) {
            sh(node, &format!("nft add chain inet {table} foreign"))?;
            wait::until(TIMEOUT, "the repair", || {
                let chains = sh(node, "nft list chains inet")?;
                ensure!(!chains.contains("foreign"), "{chains}");
                Ok(())
            })?;
        }
        Ok(())
    })?;
    wait::until(TIMEOUT, "a new lease", || {
        site.open("www.git.test").map(drop)
    })
}

pub fn exit_with_a_busy_thread_loses_no_query() -> Result {
    let mut site = Site::new(1, "")?;
    site.allow(&["*.git.test"])?;
    let (dns, node) = (site.dns()?, site.node().node.space().clone());
    let threads = format!("/proc/{}/task/*/comm", site.node().pid()?);
    let reader = sh(
        &node,
        &format!("grep -lx dns-answers {threads} | cut -d/ -f5"),
    )?;
    let delay = format!(
        "strace -p {} -e inject=?poll,?ppoll:delay_exit=5000000",
        reader.trim()
    );
    let _tracer = Daemon::start(&node, &delay.split(' ').collect::<Vec<_>>())?;
    let mut count = 0;
    // The third column is the number of held packets. Each round of the reader renews the lease.
    wait::until(TIMEOUT, "a held answer", || {
        dns.send("exact.test")?;
        count += 1;
        sh(
            &node,
            "sleep 0.2; awk '{ exit $3 == 0 }' /proc/net/netfilter/nfnetlink_queue",
        )
    })?;
    site.testbed.members[0].stop(false)?;
    (0..count).try_for_each(|_| dns.receive().map(drop))
}

pub fn twenty_restarts_lose_no_query() -> Result {
    let mut site = Site::new(1, "domain_min_seconds = 600")?;
    site.allow(&["*.git.test"])?;
    let (dns, mut number) = (site.dns()?, 0);
    let learned = dns.resolve("www.git.test")?;
    let Site {
        client, testbed, ..
    } = &mut site;
    let ask = || {
        number = (number + 1) % 1000;
        sleep(INTERVAL);
        dns.resolve(&host(number))?;
        expect(client, &learned, Connected)
    };
    repeat_during(ask, || {
        for _ in 0..20 {
            testbed.members[0].stop(false)?;
            testbed.members[0].start()?;
            testbed.members[0].wait_ready(1)?;
            testbed.wait_until_applied()?;
        }
        Ok(())
    })
}
