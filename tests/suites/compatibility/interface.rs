//! Checks that this build keeps the previous release's public interface. Each item, such as a
//! command, setting or metric, is one line of text, and no line of that release may be missing.

pub mod fields;
pub mod offers;

use anyhow::ensure;
use lab::{Result, find, wait};

use self::offers::Lines;
use super::release::Release;
use super::testbed::{TIMEOUT, Testbed};
use lab::releases::Programs;

pub fn commands_keys_and_schemas_remain() -> Result {
    let read = |path: &str| std::fs::read_to_string(find::workspace().join(path)).ok();
    let today = offers::of_programs(&Programs::current()?, read)?;
    require_all("offers.txt", &today)
}

pub fn gossip_node_keeps_the_released_interface() -> Result {
    node_offers_everything("gossip")
}

pub fn kubernetes_node_keeps_the_released_interface() -> Result {
    node_offers_everything("kubernetes")
}

pub fn policy_node_keeps_the_released_interface() -> Result {
    node_offers_everything("policy")
}

pub fn etcd_node_keeps_the_released_interface() -> Result {
    node_offers_everything("etcd")
}

pub fn names_node_keeps_the_released_interface() -> Result {
    node_offers_everything("names")
}

pub fn services_node_keeps_the_released_interface() -> Result {
    node_offers_everything("services")
}

pub fn networks_node_keeps_the_released_interface() -> Result {
    node_offers_everything("networks")
}

pub fn domains_node_keeps_the_released_interface() -> Result {
    node_offers_everything("domains")
}

pub fn egress_node_keeps_the_released_interface() -> Result {
    node_offers_everything("egress")
}

fn node_offers_everything(setup: &'static str) -> Result {
    let mut testbed = Testbed::new(setup, &Programs::current()?)?;
    let _pod = testbed.start()?;
    let file = format!("{setup}/offers.txt");
    // Some metrics appear with their first measurement.
    wait::until(TIMEOUT, "complete interface", || {
        let today = offers::of_node(&testbed.first)?;
        require_all(&file, &today)
    })
}

fn require_all(file: &str, today: &Lines) -> Result {
    let recorded = Release::previous().text(file)?;
    let missing: Vec<&str> = recorded
        .lines()
        .filter(|line| !is_offered(line, today))
        .collect();
    ensure!(missing.is_empty(), "no longer offered: {missing:#?}");
    Ok(())
}

/// A field of a schema that allows any string also allows the values that a release has enumerated.
fn is_offered(line: &str, today: &Lines) -> bool {
    let allows_any_string = |(field, _): (&str, &str)| {
        let values = format!("{field} = ");
        today.contains(&format!("{field} string"))
            && !today.iter().any(|line| line.starts_with(&values))
    };
    let value = line
        .split_once(" = \"")
        .filter(|_| line.starts_with("schema "));
    today.contains(line) || value.is_some_and(allows_any_string)
}
