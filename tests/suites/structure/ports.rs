//! The page of the ports, from `node_api::ports` and the manifests. The tests keep a port from
//! bypassing that list.
use std::collections::BTreeSet;
use std::fmt::Write;

use lab::Result;
use node_api::config::Config;
use node_api::ports::{self, Number};

use crate::manifests::{self, items, text};
use crate::{expect_none, tree};

/// The constants with the number of a port on which the daemon does not listen.
const OTHER_CONSTANTS: [&str; 5] = [
    "KUBELET_PORT",
    "LOOKUP_PORT",
    "MIN_SOURCE_PORT",
    "DNS_PORT",
    "RENEWAL_PORT",
];

pub fn page() -> Result<String> {
    let defaults = serde_json::to_value(Config::default())?;
    let mut page = String::from(
        "## The daemon\n\n| port | setting | purpose | used | reached by |\n|---|---|---|---|---|\n",
    );
    for (port, purpose) in ports::ALL {
        let (number, key) = match port.number {
            Number::Fixed(number) => (Some(number.into()), String::new()),
            Number::OfService => (None, String::new()),
            Number::OfNode => (defaults[port.key].as_u64(), format!("`{}`", port.key)),
            Number::SameOnAllNodes => (
                defaults[port.key].as_u64(),
                format!("`{}`, the same on all nodes", port.key),
            ),
        };
        let number = number.map_or("any".to_owned(), |number: u64| number.to_string());
        let protocols = port
            .protocols
            .iter()
            .map(|protocol| format!("{number}/{}", protocol.keyword()));
        let numbers = protocols.collect::<Vec<_>>().join(", ");
        writeln!(
            page,
            "| {numbers} | {key} |{purpose} | {} | {} |",
            port.used, port.reached_by
        )?;
    }
    page += "\n## The manifests\n\nThe pods use the host network, so these ports are opened on the node.\n\n\
             | port | container | purpose | file |\n|---|---|---|---|\n";
    for object in manifests::objects()? {
        for container in object.containers() {
            let declared = items(&container["ports"])
                .map(|port| (&port["containerPort"], text(&port["name"])));
            let probed = (&container["readinessProbe"]["httpGet"]["port"], "health");
            let all = declared.chain([probed]);
            let all: BTreeSet<_> = all
                .filter_map(|(number, name)| Some((number.as_u64()?, name)))
                .collect();
            for (number, name) in all {
                writeln!(
                    page,
                    "| {number}/tcp | `{}` | {name} | {} |",
                    text(&container["name"]),
                    object.link()
                )?;
            }
        }
    }
    Ok(page)
}

#[test]
fn each_key_with_a_port_is_listed() -> Result {
    let defaults = serde_json::to_value(Config::default())?;
    let keys = defaults
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, _)| key);
    let is_listed = |key: &str| ports::ALL.iter().any(|(port, _)| port.key == key);
    let unlisted = keys.filter(|key| key.ends_with("_port") && !is_listed(key));
    expect_none(
        unlisted
            .map(|key| format!("add {key} to lib/node-api/src/ports.rs"))
            .collect(),
    );
    Ok(())
}

#[test]
fn each_fixed_port_comes_from_the_list() {
    let mut unlisted = Vec::new();
    for (file, source) in tree::daemon_sources() {
        let constants = source
            .lines()
            .filter_map(|line| line.split_once("const ")?.1.split_once(": u16 = "));
        for (name, value) in constants {
            if name.ends_with("PORT")
                && !value.contains("ports::")
                && !OTHER_CONSTANTS.contains(&name)
            {
                unlisted.push(format!(
                    "{}: add {name} to lib/node-api/src/ports.rs",
                    file.display()
                ));
            }
        }
    }
    expect_none(unlisted);
}
