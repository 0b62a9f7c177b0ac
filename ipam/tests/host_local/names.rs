//! `host-local` with `storeNames`: the names of each runtime, and their lifetime.

use std::fs;
use std::net::IpAddr;

use ipam::{HostLocal, NameStore, read_leases};
use serde_json::{Value, json};

use crate::common::{DataDir, addresses, call, call_with, env};

fn network() -> (DataDir, Value, NameStore) {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24", "storeNames": true}));
    let names = NameStore::new(&data_dir.leases());
    (data_dir, conf, names)
}

fn add(id: &str, args: &str, conf: &Value) -> IpAddr {
    let env = env("ADD", id, "eth0", &format!("IgnoreUnknown=1;{args}"));
    let addresses = addresses(&call_with(&HostLocal, &env, conf));
    addresses[0].parse().unwrap()
}

fn file_count(names: &NameStore) -> usize {
    fs::read_dir(names.directory()).unwrap().count()
}

#[test]
fn names_are_read_from_each_runtime() {
    let (data_dir, mut conf, names) = network();
    for (id, args, expected) in [
        ("podman", "K8S_POD_NAME=Web_1", "web_1"),
        (
            "cri",
            "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=db",
            "db db.shop",
        ),
        ("nerdctl", "NERDCTL_CNI_DHCP_HOSTNAME=cache", "cache"),
        (
            "nomad",
            "NOMAD_JOB_ID=a/b;NOMAD_GROUP_NAME=api;NOMAD_NAMESPACE=prod",
            "api.a-b.prod a-b.prod",
        ),
        ("invalid", "K8S_POD_NAME=../..", ""),
    ] {
        let address = add(id, args, &conf);
        assert_eq!(names.read(address).unwrap().join(" "), expected);
    }
    conf["runtimeConfig"] = json!({"aliases": {"net": ["api", 1, "web"], "other": ["x"]}});
    let address = add("aliases", "K8S_POD_NAME=web", &conf);
    assert_eq!(names.read(address).unwrap(), ["web", "api"]);
    conf["runtimeConfig"] = json!({"aliases": "of another type"});
    add("type", "K8S_POD_NAME=", &conf);
    assert_eq!(
        names
            .read_all()
            .unwrap()
            .values()
            .filter(|details| !details.names.is_empty())
            .count(),
        5
    );
    assert_eq!(data_dir.addresses().len(), 7);
    assert_eq!(data_dir.read("10.0.0.2"), "podman\r\neth0");
}

#[test]
fn names_are_removed_with_their_lease() {
    let (data_dir, mut conf, names) = network();
    let [_, _, foreign, kept] =
        ["del", "gc", "foreign", "kept"].map(|id| add(id, &format!("K8S_POD_NAME={id}"), &conf));
    call("DEL", "del", &conf).unwrap();
    assert_eq!(file_count(&names), 3);
    // Another plugin gives the address to another container.
    data_dir.write(&foreign.to_string(), "next\r\neth0");
    assert!(names.read(foreign).unwrap().is_empty());
    let valid = ["kept", "next"].map(|id| json!({"containerID": id, "ifname": "eth0"}));
    conf["cni.dev/valid-attachments"] = json!(valid);
    call("GC", "", &conf).unwrap();
    assert_eq!(file_count(&names), 1);
    assert_eq!(names.read(kept).unwrap(), ["kept"]);

    let file = names.directory().join(kept.to_string());
    let content = fs::read_to_string(&file).unwrap();
    fs::write(file, format!("earlier-boot-{content}")).unwrap();
    assert!(names.read_all().unwrap().is_empty());
}

#[test]
fn names_can_be_set_while_the_lease_exists() {
    let (data_dir, conf, names) = network();
    let address = add("k1", "A=b", &conf);
    let lease = read_leases(&data_dir.leases()).unwrap().remove(0);
    names.set(&lease, &["/Web".into()]).unwrap();
    assert_eq!(names.read(address).unwrap(), ["web"]);
    call("DEL", "k1", &conf).unwrap();
    names.set(&lease, &["web".into()]).unwrap();
    assert_eq!(file_count(&names), 0);
}

#[test]
fn add_and_del_succeed_if_names_cannot_be_stored() {
    let (data_dir, conf, names) = network();
    fs::create_dir_all(names.directory().parent().unwrap()).unwrap();
    fs::write(names.directory(), "no directory").unwrap();
    add("k1", "K8S_POD_NAME=web", &conf);
    call("DEL", "k1", &conf).unwrap();
    assert!(data_dir.addresses().is_empty());
}

#[test]
fn names_are_not_stored_without_store_names() {
    let (_data_dir, mut conf, names) = network();
    conf["ipam"]["storeNames"] = Value::Null;
    add("k1", "K8S_POD_NAME=web", &conf);
    assert!(!names.directory().exists());
}

#[test]
fn podman_container_gets_its_previous_address_until_the_range_is_full() {
    let data_dir = DataDir::new();
    // Five addresses, 10.0.0.2 to 10.0.0.6.
    let mut conf = data_dir.conf(json!({"subnet": "10.0.0.0/29", "storeNames": true}));
    conf["runtimeConfig"] = json!({"aliases": {}});
    let start = |id: &str, name: &str| add(id, &format!("K8S_POD_NAME={name}"), &conf).to_string();
    let stop = |id: &str| call("DEL", id, &conf).unwrap();
    assert_eq!(
        [start("1", "db"), start("2", "app")],
        ["10.0.0.2", "10.0.0.3"]
    );
    stop("2");
    stop("1");
    // New containers skip the two remembered addresses until no other is free, and then get the one
    // that was released first.
    let new = ["a", "b", "c", "d"].map(|name| start(name, name));
    assert_eq!(new, ["10.0.0.4", "10.0.0.5", "10.0.0.6", "10.0.0.3"]);
    stop("b");
    stop("a");
    assert_eq!(start("3", "a"), "10.0.0.4");
    assert_eq!(start("4", "db"), "10.0.0.2");
    // The same name in another network is another container.
    stop("4");
    assert_eq!(start("5", "db;HEDDLE_NETWORKS=shop"), "10.0.0.5");
}

#[test]
fn containers_without_names_rotate_through_a_range_full_of_records() {
    let data_dir = DataDir::new();
    let mut conf = data_dir.conf(json!({"subnet": "10.0.0.0/29", "storeNames": true}));
    conf["runtimeConfig"] = json!({"aliases": {}});
    let run = |args: &str| {
        let address = add("id", args, &conf);
        call("DEL", "id", &conf).unwrap();
        address
    };
    let named = ["a", "b", "c", "d", "e"].map(|name| run(&format!("K8S_POD_NAME={name}")));
    assert_eq!([(); 5].map(|()| run("NOMAD_JOB_ID=job")), named);
}

#[test]
fn other_runtimes_keep_the_round_robin() {
    let (_data_dir, conf, names) = network();
    let first = add("1", "K8S_POD_NAME=db", &conf);
    call("DEL", "1", &conf).unwrap();
    assert_eq!(file_count(&names), 0);
    assert_ne!(add("2", "K8S_POD_NAME=db", &conf), first);
}
