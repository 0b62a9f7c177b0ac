//! The JSON definition that podman stores for a network that uses this driver.
//!
//! The `conflist` option names the conflist, which determines addresses, routes and DNS. The `name`
//! option selects the cluster-wide network, which determines what a container can reach.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::networks::{Access, Networks, PORTS_OPTION};
use crate::{Error, Result, files, format_json, go_json, identity};

/// The name of the driver, of its executable, and of the network that the installer creates.
pub const DRIVER: &str = "heddle";
/// The option that holds the network's cluster-wide name. If the option is not set, the podman
/// network maps to Heddle's default network.
const NAME_OPTION: &str = "name";
pub const CONFLIST_OPTION: &str = "conflist";
/// podman's default `network_config_dir` for root.
pub const NETWORKS_DIR: &str = "/etc/containers/networks";
/// The daemon's conflist, assuming the default `cni_conf_dir`.
const DEFAULT_CONFLIST: &str = "/etc/cni/net.d/10-heddle.conflist";
/// Network keys that would have no effect, each with its `podman network create` option.
const UNSUPPORTED: [(&str, &str); 4] = [
    ("subnets", "--subnet"),
    ("routes", "--route"),
    ("network_dns_servers", "--dns"),
    ("network_interface", "--interface-name"),
];

/// Returns the file that `podman network create` would write for the [`DRIVER`] network. `None`
/// selects the default conflist.
pub fn network_file(conflist: Option<&Path>) -> Vec<u8> {
    let conflist = conflist.unwrap_or(Path::new(DEFAULT_CONFLIST));
    format_json(&without_services_of_podman(json!({
        "name": DRIVER,
        // podman ids have 64 hex digits. Use a hash so that ours is always the same.
        "id": identity::digest(DRIVER, 64),
        "driver": DRIVER,
        "ipv6_enabled": false,
        "internal": false,
        "options": {CONFLIST_OPTION: conflist.to_string_lossy()},
    })))
}

/// The `create` command: validates a new network and returns the definition for podman to store.
pub fn create(mut network: Value) -> Result<Value> {
    if !network.is_object() {
        return Err(Error::invalid_config("a network must be a JSON object"));
    }
    for (key, option) in UNSUPPORTED {
        let empty_values = [Value::Null, json!(false), json!(""), json!([])];
        if !empty_values.contains(&network[key]) {
            return Err(Error::invalid_config(format!(
                "the driver {DRIVER} does not support {option}, because the conflist configures the network: remove the option"
            )));
        }
    }
    let path = conflist(&network)?;
    // The cluster-wide name defaults to the podman name. Leaving the option unset puts containers
    // in the default network, which is what we want for the installer's network and for conflists
    // that don't use the daemon.
    if let Some(name) = network["name"].as_str()
        && name != DRIVER
        && !is_foreign(&path)
    {
        let mut options = options(&network)?;
        options
            .entry(NAME_OPTION.to_owned())
            .or_insert_with(|| name.to_owned());
        network["options"] = json!(options);
    }
    // Reject an invalid name here, instead of at the start of each container.
    networks(&network)?;
    Ok(without_services_of_podman(network))
}

/// Whether a conflist is user-supplied, in which case no daemon isolates its networks. Only the
/// daemon's conflist has a `statusFile`.
fn is_foreign(conflist: &Path) -> bool {
    // The daemon may not have written its conflist yet. If the file is still unreadable or invalid
    // later, `setup` reports it.
    let Ok(text) = files::read_text(conflist) else {
        return false;
    };
    let Ok(list) = serde_json::from_str::<Value>(&text) else {
        return false;
    };
    list["plugins"][0]["statusFile"].is_null()
}

/// Returns the cluster-wide network that a podman network maps to. An internal network
/// (`--internal`) only gives access to its own containers. The default network cannot be internal.
pub fn networks(network: &Value) -> Result<Networks> {
    let access = Access::of_flag(network["internal"] == true);
    let options = options(network)?;
    let ports = options.get(PORTS_OPTION);
    match options.get(NAME_OPTION) {
        Some(name) => Networks::single(name, access)
            .and_then(|networks| networks.with_ports_option(ports))
            .map_err(|error| Error::invalid_config(error.to_string())),
        None if access == Access::Internal || ports.is_some() => {
            Err(Error::invalid_config(format!(
                "--internal and --opt {PORTS_OPTION} need the daemon's conflist and another name than {DRIVER:?}: remove the option"
            )))
        }
        None => Ok(Networks::default()),
    }
}

/// The values of `podman network create --opt`; code 7 for an unknown option.
fn options(network: &Value) -> Result<BTreeMap<String, String>> {
    let options: BTreeMap<String, String> = go_json::from_path(network, &["options"])
        .map_err(|error| Error::invalid_config(error.to_string()))?
        .unwrap_or_default();
    match options
        .keys()
        .find(|key| ![CONFLIST_OPTION, NAME_OPTION, PORTS_OPTION].contains(&key.as_str()))
    {
        Some(unknown) => Err(Error::invalid_config(format!(
            "the driver {DRIVER} has no option {unknown:?}: its options are {CONFLIST_OPTION:?}, {NAME_OPTION:?} and {PORTS_OPTION:?}"
        ))),
        None => Ok(options),
    }
}

/// Turns off podman's own IPAM and DNS for a network: podman must neither assign addresses nor
/// start aardvark-dns.
fn without_services_of_podman(mut network: Value) -> Value {
    network["ipam_options"] = json!({"driver": "none"});
    network["dns_enabled"] = json!(false);
    network
}

pub fn conflist(network: &Value) -> Result<PathBuf> {
    match options(network)?.remove(CONFLIST_OPTION) {
        None => Ok(DEFAULT_CONFLIST.into()),
        Some(path) if path.starts_with('/') => Ok(path.into()),
        Some(path) => Err(Error::invalid_value(
            CONFLIST_OPTION,
            path,
            "expected an absolute path",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_network_file_is_valid() {
        let path = Path::new("/opt/cni/config/10-heddle.conflist");
        let network: Value = serde_json::from_slice(&network_file(Some(path))).unwrap();
        assert_eq!(network["id"].as_str().unwrap().len(), 64);
        assert_eq!(conflist(&network).unwrap(), path);
        assert_eq!(create(network.clone()).unwrap(), network);
    }

    #[test]
    fn only_new_networks_are_isolated() {
        let network = json!({"name": "shop"});
        assert!(networks(&network).unwrap().are_default());
        assert_eq!(
            networks(&create(network).unwrap()).unwrap().to_string(),
            "shop"
        );
    }

    #[test]
    fn settings_without_effect_are_rejected() {
        for (network, text) in [
            (json!({"subnets": [{"subnet": "10.0.0.0/8"}]}), "--subnet"),
            (json!({"internal": true}), "--internal"),
            (json!({"options": {"mtu": "1400"}}), "no option \"mtu\""),
            (json!({"options": {"conflist": "a"}}), "absolute path"),
            (json!({"name": "a.b"}), "not the name of a network"),
            (
                json!({"name": "pg", "options": {"ports": "80,x"}}),
                "\"x\" is not valid",
            ),
            (json!([]), "JSON object"),
        ] {
            let error = create(network).unwrap_err();
            assert!(error.msg.contains(text), "{error}");
        }
    }
}
