//! Names in the answers of `heddle`, and in Events.
use std::fs;

use anyhow::{Context, ensure};
use flows::Map;
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use netlink::nfqueue::Queue;
use node_api::config::Config;
use serde_json::Value;

use super::site::{RESOLVERS, Site, echo, expect, host, rule};
use crate::flows::command::listing;
use crate::network_policy::attempt::Outcome::{Connected, Refused, TimedOut};
use crate::network_policy::cluster_policies::KIND;

/// A queue that another program has bound stands for a kernel without one.
pub fn unusable_rules_allow_nothing_and_get_events() -> Result {
    let site = Site::new(0, "")?;
    let event = |reason: &str, text: &str| {
        wait::until(TIMEOUT, reason, || {
            let events = site.testbed.objects.all("events");
            let is_meant = |event: &Value| {
                event["reason"] == reason
                    && event["involvedObject"]["uid"] == "u1"
                    && event["message"].to_string().contains(text)
            };
            events
                .iter()
                .position(is_meant)
                .with_context(|| format!("{events:?}"))
        })
    };
    let taken = site
        .node()
        .node
        .run(|| Queue::bind(Config::default().domain_queue))?;
    site.set_rules(&[
        rule("Accept", &["exact.test", "a.*.test"]),
        rule("Accept", &["*.git.test"]),
    ])?;
    expect(&site.client, &site.dns()?.resolve(&host(1))?, Refused)?;
    for command in ["status", "doctor"] {
        wait::until(TIMEOUT, command, || {
            site.expect_output(command, "rules with domainNames allow nothing new")
        })?;
    }
    event("DomainNamesUnavailable", "netfilter queue")?;
    event("InvalidRule", "a.*.test")?;

    drop(taken);
    let learned = wait::until(TIMEOUT, "the queue", || site.open(&host(1)))?
        .peer_addr()?
        .ip();
    expect(&site.client, &site.dns()?.resolve("exact.test")?, Refused)?;
    site.set_rules(&[
        rule("Deny", &["*.git.test"]),
        rule("Accept", &["*.git.test"]),
    ])?;
    event("InvalidRule", "domainNames require")?;
    expect(&site.client, &[learned], TimedOut)
}

/// When the daemon continues, it finds one connection, and many answers that precede the one for
/// this connection.
pub fn flows_get_names_from_queued_dns_answers() -> Result {
    let site = Site::new(1, "flow_history = true")?;
    site.wait_for_resolver(RESOLVERS[0])?;
    let dns = site.dns()?;
    site.node().pause(true)?;
    (0..200).try_for_each(|number| dns.resolve(&host(number)).map(drop))?;
    let _open = site.open("www.git.test")?;
    site.node().pause(false)?;
    wait::until(TIMEOUT, "flow", || site.expect_output("flows", "443/TCP"))?;
    site.expect_output("flows", "www.git.test 443/TCP")
        .map(drop)
}

pub fn observed_names_become_rules() -> Result {
    const PREVIEW: &str = "policy preview -f /run/p.yaml --min-period 0";
    let site = Site::new(1, "flow_history = true")?;
    site.wait_for_resolver(RESOLVERS[0])?;
    let open = site.open("www.git.test")?;
    wait::until(TIMEOUT, "the name", || {
        site.expect_output("flows", "www.git.test 443/TCP")
    })?;
    let map = serde_json::to_string(&Map::of(&listing(site.node(), "")?, None))?;
    ensure!(map.contains("www.git.test"), "{map}");

    let suggest = |option| {
        wait::until(TIMEOUT, "a suggestion", || {
            site.node()
                .heddle(&format!("policy suggest -n default {option}"))
                .ok()
        })
    };
    let (plain, named) = (suggest("")?, suggest("--domains")?);
    ensure!(
        plain.contains("198.19.0.1")
            && !plain.contains("domainNames")
            && !named.contains("198.19.0.1"),
        "{plain}{named}"
    );
    for (name, refused) in [
        ("api.git.test", 1),
        ("'*.cdn.test'", 0),
        ("www.git.test", 0),
    ] {
        site.node()
            .node
            .run(|| fs::write("/run/p.yaml", named.replace("www.git.test", name)))?;
        site.expect_output(PREVIEW, &format!("newly refused: {refused},"))
            .context(named.clone())?;
    }
    for object in serde_saphyr::from_multiple::<Value>(&named)?
        .into_iter()
        .filter(Value::is_object)
    {
        site.testbed.objects.set(
            if object["kind"] == "NetworkPolicy" {
                "networkpolicies"
            } else {
                KIND
            },
            object,
        );
        site.testbed.wait_until_applied()?;
    }
    assert_eq!(echo(&open), Connected);
    expect(
        &site.client,
        &site.dig(RESOLVERS[0], "www.git.test AAAA")?,
        Connected,
    )?;
    expect(
        &site.client,
        &site.dig(RESOLVERS[0], "exact.test")?,
        Refused,
    )?;
    for (destination, code, text) in [
        (
            "WWW.git.test --port 443",
            0,
            "egress allowed by ClusterNetworkPolicy/observed-client.default.1",
        ),
        ("www.git.test --port 80", 1, "refused"),
        ("exact.test --port 443", 1, "is resolved"),
        ("api.git.test --port 443", 1, "is not resolved"),
    ] {
        assert_eq!(
            site.expect_output(&format!("policy trace default/client {destination}"), text)?,
            code,
            "{destination}"
        );
    }
    wait::until(TIMEOUT, "the refusal", || {
        site.expect_output("flows --refused", "exact.test 443/TCP")
            .map(drop)
    })
}
