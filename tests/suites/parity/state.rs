//! The state of a host and its pods, as a tree whose keys identify the kernel's objects. Generated
//! names and MACs are replaced, and values that change without a plugin are left out.
use std::collections::BTreeMap;
use std::fs;
use std::sync::LazyLock;

use anyhow::Context;
use lab::{Result, Space, inspect, snapshot};
use regex_lite::Regex;
use serde_json::{Map, Value, json};

use crate::parity::host::Host;

/// Prints six JSON arrays, with as few processes as possible.
const DUMP: &str = "printf '%s\\n' address 'route show table all' rule \
                    'neighbour show nud permanent' | ip -j -d -batch -; ip -j -d -6 rule; tc -j qdisc";

/// Keys of `ip` and `tc` that depend on time, on MACs or on the order of creation. The same holds
/// for all keys that end in `_timer` or `_life_time`.
const VOLATILE: [&str; 20] = [
    "bridge_id",
    "config_pending",
    "designated_cost",
    "designated_port",
    "handle",
    "ifindex",
    "index",
    "link_index",
    "link_netnsid",
    "no",
    "operstate",
    "qdisc",
    "refcnt",
    "root_id",
    "root_path_cost",
    "root_port",
    "state",
    "topology_change",
    "topology_change_ack",
    "topology_change_detected",
];

/// Flags of links and routes that follow the carrier.
const VOLATILE_FLAGS: [&str; 4] = ["LOWER_UP", "M-DOWN", "NO-CARRIER", "linkdown"];

/// Below `/proc/sys/net`: those that plugins set, and those that scenarios give to `tuning`.
const SYSCTLS: [&str; 5] = [
    "core/somaxconn",
    "ipv4/ip_forward",
    "ipv4/ping_group_range",
    "ipv4/conf/all/route_localnet",
    "ipv6/conf/all/forwarding",
];

/// The same for each link, as a directory and a file.
const LINK_SYSCTLS: [(&str, &str); 9] = [
    ("ipv4", "arp_filter"),
    ("ipv4", "arp_notify"),
    ("ipv4", "proxy_arp"),
    ("ipv4", "route_localnet"),
    ("ipv4", "rp_filter"),
    ("ipv6", "accept_dad"),
    ("ipv6", "accept_ra"),
    ("ipv6", "disable_ipv6"),
    ("ipv6", "ndisc_notify"),
];

/// Scenarios choose MACs with this prefix. Only these and the constant ones are compared.
const CHOSEN_MACS: [&str; 3] = ["02:00:00:00:", "00:00:00:00:", "ff:ff:ff:ff:"];

/// The lines of each nftables chain and set, by its table and name.
type Ruleset = BTreeMap<String, Vec<String>>;

pub struct Observer<'a> {
    host: &'a Host<'a>,
    /// What belongs to others.
    initial_ruleset: Ruleset,
}

impl<'a> Observer<'a> {
    /// Also returns the initial state.
    pub fn start(host: &'a Host<'a>) -> Result<(Self, Value)> {
        let initial_ruleset = ruleset(host.node.space())?;
        let observer = Observer {
            host,
            initial_ruleset,
        };
        let state = observer.state(&observer.initial_ruleset)?;
        Ok((observer, anonymous(&state)?))
    }

    pub fn after_add(&self, result: &Value) -> Result<Value> {
        let mut state = self.state(&ruleset(self.host.node.space())?)?;
        let mut result = result.clone();
        let interfaces = result.get_mut("interfaces").and_then(Value::as_array_mut);
        for interface in interfaces.into_iter().flatten() {
            let is_in_pod = interface.get("sandbox").is_some();
            let links = &state[if is_in_pod { "pod" } else { "host" }]["link"];
            let link = &links[interface["name"].as_str().unwrap_or_default()];
            if interface.get("mac") == Some(&link["address"]) {
                interface["mac"] = "the link's".into();
            }
        }
        state["result"] = result;
        anonymous(&state)
    }

    /// `marks` are the detached pod's id and addresses, which no rule should mention any more.
    pub fn after_del(&self, marks: &[String]) -> Result<Value> {
        let ruleset = ruleset(self.host.node.space())?;
        let mut state = self.state(&ruleset)?;
        let marks: Vec<_> = marks.iter().map(|mark| regex_lite::escape(mark)).collect();
        let mark = Regex::new(&format!(r"\b({})\b", marks.join("|")))?;
        for (chain, lines) in &ruleset {
            let initial = self.initial_ruleset.get(chain);
            let is_new = |line: &&String| initial.is_none_or(|initial| !initial.contains(line));
            if lines.iter().filter(is_new).any(|line| mark.is_match(line)) {
                state["rules of the pod"][chain] = true.into();
            }
        }
        anonymous(&state)
    }

    fn state(&self, ruleset: &Ruleset) -> Result<Value> {
        let host = self.host.node.space();
        let mut state = json!({
            "host": namespace(host)?,
            "foreign rules": self.foreign_rules(ruleset),
            "rules of the pod": {},
            "leases": leases(host)?,
        });
        for pod in self.host.earlier_pod.iter().chain([&self.host.pod]) {
            state[pod.name()] = namespace(pod.space())?;
        }
        Ok(state)
    }

    /// What is left of the initial ruleset, in its present order.
    fn foreign_rules(&self, ruleset: &Ruleset) -> Map<String, Value> {
        let mut left = Map::new();
        for (chain, initial) in &self.initial_ruleset {
            if let Some(lines) = ruleset.get(chain) {
                let foreign = lines.iter().filter(|line| initial.contains(line));
                left.insert(chain.clone(), foreign.cloned().collect());
            }
        }
        left
    }
}

fn namespace(space: &Space) -> Result<Value> {
    let text = inspect::sh(space, DUMP)?;
    let mut arrays = serde_json::Deserializer::from_str(&text).into_iter::<Vec<Value>>();
    let mut next = || -> Result<Vec<Value>> { Ok(arrays.next().context("too few arrays")??) };
    let mut links = next()?;
    let mut routes = next()?;
    let rules4 = next()?;
    let neighbours = next()?;
    let rules6 = next()?;
    let mut qdiscs = next()?;
    space.run(|| links.iter_mut().for_each(complete_link));
    add_vlans(space, &mut links)?;
    routes.retain(|route| !is_automatic(route));
    qdiscs.retain(|qdisc| qdisc["kind"] != "noqueue");
    for qdisc in &mut qdiscs {
        if qdisc["kind"] == "ingress" || qdisc["kind"] == "clsact" {
            let words = format!("-j filter show dev {} ingress", plain(&qdisc["dev"]));
            qdisc["filters"] = inspect::tool(space, "tc", &words)?.into();
        }
    }
    let sysctls: Map<_, _> = space.run(|| {
        SYSCTLS
            .map(|key| (key.into(), sysctl(key)))
            .into_iter()
            .collect()
    });
    let rule_key = ["priority", "src", "table"];
    Ok(json!({
        "order of links": links.iter().map(|link| &link["ifname"]).collect::<Vec<_>>(),
        "link": by_key(&links, &["ifname"]),
        "route": by_key(&routes, &["table", "dst", "gateway", "dev", "metric"]),
        "rule4": by_key(&rules4, &rule_key),
        "rule6": by_key(&rules6, &rule_key),
        "neighbour": by_key(&neighbours, &["dst", "dev"]),
        "qdisc": by_key(&qdiscs, &["dev", "kind"]),
        "sysctl": sysctls,
    }))
}

/// Adds the link's sysctls, and indexes its addresses. Must run in the link's namespace.
fn complete_link(link: &mut Value) {
    let name = plain(&link["ifname"]);
    for (family, file) in LINK_SYSCTLS {
        link[file] = sysctl(&format!("{family}/conf/{name}/{file}"));
    }
    let mut addresses = link["addr_info"].as_array().cloned().unwrap_or_default();
    // The kernel adds link-local addresses some time after the carrier has come up.
    addresses.retain(|address| !plain(&address["local"]).starts_with("fe80:"));
    link["addr_info"] = by_key(&addresses, &["local", "prefixlen"]).into();
    if let Some(port) = link.pointer_mut("/linkinfo/info_slave_data/id") {
        port.take();
    }
}

fn add_vlans(space: &Space, links: &mut [Value]) -> Result {
    let filters = |link: &Value| link["linkinfo"]["info_data"]["vlan_filtering"] == 1;
    if !links.iter().any(filters) {
        return Ok(());
    }
    for port in inspect::tool(space, "bridge", "-j -compressvlans vlan show")? {
        if let Some(link) = links
            .iter_mut()
            .find(|link| link["ifname"] == port["ifname"])
        {
            link["vlans"] = port["vlans"].clone();
        }
    }
    Ok(())
}

/// Whether the route follows from an address or a link, possibly after a delay.
fn is_automatic(route: &Value) -> bool {
    let types = ["local", "broadcast", "anycast", "multicast"];
    types.iter().any(|kind| route["type"] == *kind) || route["dst"] == "fe80::/64"
}

fn sysctl(key: &str) -> Value {
    let text = fs::read_to_string(format!("/proc/sys/net/{key}"));
    text.map_or(Value::Null, |text| text.trim().into())
}

/// Indexes objects by the values of some of their fields.
fn by_key(objects: &[Value], fields: &[&str]) -> Map<String, Value> {
    let entry = |object: &Value| {
        let values = fields.iter().filter_map(|field| object.get(field));
        let key = values.map(plain).collect::<Vec<_>>().join(" ");
        (key, stable(object))
    };
    objects.iter().map(entry).collect()
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), Into::into)
}

fn stable(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .filter(|(key, _)| !VOLATILE.contains(&key.as_str()))
            .filter(|(key, _)| !key.ends_with("_timer") && !key.ends_with("_life_time"))
            .map(|(key, value)| (key.clone(), stable(value)))
            .collect(),
        Value::Array(items) => items
            .iter()
            .filter(|item| !VOLATILE_FLAGS.iter().any(|flag| item == flag))
            .map(stable)
            .collect(),
        other => other.clone(),
    }
}

fn ruleset(space: &Space) -> Result<Ruleset> {
    let words = ["--stateless", "list", "ruleset"];
    let text = space.command("nft").args(words).ok()?;
    let mut ruleset = Ruleset::new();
    let mut table = "";
    let mut chain = String::new();
    for line in text.lines() {
        let content = line.trim().trim_end_matches(" {");
        if line.starts_with("table") {
            table = content;
        } else if line.starts_with("\t\t") {
            ruleset
                .entry(chain.clone())
                .or_default()
                .push(content.into());
        } else if line.ends_with('{') {
            chain = format!("{table} {content}");
            ruleset.insert(chain.clone(), Vec::new());
        }
    }
    Ok(ruleset)
}

/// The files of `host-local`, without Heddle's index.
fn leases(space: &Space) -> Result<Map<String, Value>> {
    let lines = snapshot::files(space, &["/var/lib/cni/networks"])?;
    let shared = lines.iter().filter(|line| !line.contains("/.heddle"));
    let files = shared.filter_map(|line| {
        let line = line.strip_prefix("file /var/lib/cni/networks/")?;
        let (path, content) = line.split_once(' ')?;
        Some((path.to_owned(), content.into()))
    });
    Ok(files.collect())
}

/// Numbers the host's generated link names in the order of their creation, and hides generated
/// MACs.
#[allow(clippy::expect_used, reason = "the patterns are constants")]
fn anonymous(state: &Value) -> Result<Value> {
    static NAME: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("^(veth|bwp|ifb)[0-9a-z]{6,}$").expect("it is valid"));
    static MAC: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("\"([0-9a-f]{2}:){5}[0-9a-f]{2}\"").expect("it is valid"));
    let mut text = state.to_string();
    let mut counts = BTreeMap::new();
    let names = state["host"]["order of links"]
        .as_array()
        .into_iter()
        .flatten();
    for name in names.map(plain).filter(|name| NAME.is_match(name)) {
        let link = &state["host"]["link"][&name];
        // The port of a VLAN's gateway has its peer on the host.
        let label = match link["link"].as_str() {
            Some(peer) => format!("peer of {peer} "),
            None => plain(&link["linkinfo"]["info_kind"]),
        };
        let count = counts.entry(label.clone()).or_insert(0);
        *count += 1;
        text = text.replace(&name, &format!("{label}#{count}"));
    }
    let text = MAC.replace_all(&text, |found: &regex_lite::Captures| {
        let is_chosen = CHOSEN_MACS
            .iter()
            .any(|start| found[0][1..].starts_with(start));
        String::from(if is_chosen {
            &found[0]
        } else {
            "\"generated\""
        })
    });
    let mut state: Value = serde_json::from_str(&text)?;
    for part in state.as_object_mut().into_iter().flat_map(Map::values_mut) {
        if let Some(part) = part.as_object_mut() {
            part.remove("order of links");
        }
    }
    Ok(state)
}
