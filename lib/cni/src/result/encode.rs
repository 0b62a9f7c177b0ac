//! Serializes results in the format of each version.

use ipnetwork::IpNetwork;
use serde_json::{Map, Value, json};

use super::{AddResult, Dns, Interface, IpConfig, Route};
use crate::{Code, Error, Result, Version};

impl AddResult {
    /// Serializes the result in the format of `version`.
    ///
    /// # Errors
    /// Code 999 if an address refers to an interface that is not in the result (containerd would
    /// crash), and in 0.1.0 and 0.2.0 if there is no address or more than one per family.
    pub fn to_json(&self, version: Version) -> Result<Value> {
        let mut doc = Map::new();
        doc.insert("cniVersion".into(), version.as_str().into());
        let dns = self.dns.to_json();
        // Before 1.0.0, the reference plugins print `dns` even if it is empty.
        if version < Version::V1_0_0 || !dns.is_empty() {
            doc.insert("dns".into(), dns.into());
        }
        if version < Version::V0_3_0 {
            self.insert_families(&mut doc, version)?;
        } else {
            self.insert_lists(&mut doc, version)?;
        }
        Ok(Value::Object(doc))
    }

    /// Adds `interfaces`, `ips` and `routes` (0.3.0 and later). Empty lists are omitted.
    fn insert_lists(&self, doc: &mut Map<String, Value>, version: Version) -> Result<()> {
        let interfaces: Vec<_> = self
            .interfaces
            .iter()
            .map(|interface| interface.to_json(version))
            .collect();
        let mut ips = Vec::with_capacity(self.ips.len());
        for ip in &self.ips {
            if let Some(index) = ip.interface.filter(|index| *index >= interfaces.len()) {
                return Err(Error::new(
                    Code::Internal,
                    format!(
                        "address {} refers to interface {index}, but the result has only {} interfaces",
                        ip.address,
                        interfaces.len()
                    ),
                ));
            }
            ips.push(ip.to_json(version));
        }
        let routes: Vec<_> = self.routes.iter().map(Route::to_json).collect();
        for (key, list) in [("interfaces", interfaces), ("ips", ips), ("routes", routes)] {
            if !list.is_empty() {
                doc.insert(key.into(), list.into());
            }
        }
        Ok(())
    }

    /// Adds `ip4` and `ip6` (0.1.0 and 0.2.0): one address per family with its routes, and no
    /// interfaces.
    fn insert_families(&self, doc: &mut Map<String, Value>, version: Version) -> Result<()> {
        for key in ["ip4", "ip6"] {
            let mut ips = self.ips.iter().filter(|ip| family_key(ip.address) == key);
            let Some(ip) = ips.next() else { continue };
            if ips.next().is_some() {
                return Err(Error::new(
                    Code::Internal,
                    format!(
                        "CNI version {version} does not support more than 1 address per family"
                    ),
                ));
            }
            let mut family = Map::new();
            family.insert("ip".into(), ip.address.to_string().into());
            insert_if_present(&mut family, "gateway", ip.gateway.map(|gw| gw.to_string()));
            let routes: Vec<_> = self
                .routes
                .iter()
                .filter(|route| family_key(route.dst) == key)
                .map(|route| match route.gw {
                    Some(gw) => json!({"dst": route.dst.to_string(), "gw": gw.to_string()}),
                    None => json!({"dst": route.dst.to_string()}),
                })
                .collect();
            if !routes.is_empty() {
                family.insert("routes".into(), routes.into());
            }
            doc.insert(key.into(), family.into());
        }
        if self.ips.is_empty() {
            return Err(Error::new(
                Code::Internal,
                "cannot convert: no valid IP addresses",
            )
            .details(format!(
                "a result of CNI version {version} must contain an address; set cniVersion to 0.3.0 or newer"
            )));
        }
        Ok(())
    }
}

impl Interface {
    fn to_json(&self, version: Version) -> Value {
        let mut doc = Map::new();
        doc.insert("name".into(), self.name.as_str().into());
        insert_if_present(&mut doc, "mac", self.mac.as_deref());
        insert_if_present(&mut doc, "sandbox", self.sandbox.as_deref());
        // These keys were added in 1.1.0, but the reference plugins have one format for 1.0.0 and
        // 1.1.0.
        if version >= Version::V1_0_0 {
            insert_if_present(&mut doc, "mtu", self.mtu);
            insert_if_present(&mut doc, "socketPath", self.socket_path.as_deref());
            insert_if_present(&mut doc, "pciID", self.pci_id.as_deref());
        }
        doc.into()
    }
}

impl IpConfig {
    fn to_json(&self, version: Version) -> Value {
        let mut doc = Map::new();
        if version < Version::V1_0_0 {
            let family = if self.address.is_ipv4() { "4" } else { "6" };
            doc.insert("version".into(), family.into());
        }
        doc.insert("address".into(), self.address.to_string().into());
        insert_if_present(&mut doc, "gateway", self.gateway.map(|gw| gw.to_string()));
        insert_if_present(&mut doc, "interface", self.interface);
        doc.into()
    }
}

impl Route {
    /// Serializes all of the route's attributes, whatever the version. Most were added in 1.1.0,
    /// but they must survive a plugin chain that uses an older version, and other readers ignore
    /// them.
    fn to_json(&self) -> Value {
        let mut doc = Map::new();
        doc.insert("dst".into(), self.dst.to_string().into());
        insert_if_present(&mut doc, "gw", self.gw.map(|gw| gw.to_string()));
        insert_if_present(&mut doc, "mtu", self.mtu);
        insert_if_present(&mut doc, "advmss", self.advmss);
        insert_if_present(&mut doc, "priority", self.priority);
        insert_if_present(&mut doc, "table", self.table);
        insert_if_present(&mut doc, "scope", self.scope);
        doc.into()
    }
}

impl Dns {
    fn to_json(&self) -> Map<String, Value> {
        let mut doc = Map::new();
        insert_if_present(&mut doc, "domain", self.domain.as_deref());
        for (key, list) in [
            ("nameservers", &self.nameservers),
            ("search", &self.search),
            ("options", &self.options),
        ] {
            if !list.is_empty() {
                doc.insert(key.into(), list.clone().into());
            }
        }
        doc
    }
}

/// The key for `network`'s address family in the 0.1.0 and 0.2.0 formats.
fn family_key(network: IpNetwork) -> &'static str {
    if network.is_ipv4() { "ip4" } else { "ip6" }
}

fn insert_if_present(doc: &mut Map<String, Value>, key: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        doc.insert(key.into(), value.into());
    }
}
