//! `host-local`: the scenarios of the reference plugin, its files, and the differences.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::Duration;

use ipam::HostLocal;
use serde_json::json;

use crate::common::{DataDir, add, addresses, call, call_with, env, expect_error};

#[test]
fn lease_files_match_the_reference_plugin() {
    let data_dir = DataDir::new();
    let conf =
        data_dir.conf(json!({"ranges": [[{"subnet": "10.31.0.0/24"}], [{"subnet": "fd00::/64"}]]}));
    assert_eq!(add("k1", &conf), "10.31.0.2,fd00::2");
    assert_eq!(data_dir.read("10.31.0.2"), "k1\r\neth0");
    assert_eq!(data_dir.read("fd00::2"), "k1\r\neth0");
    assert_eq!(data_dir.read("last_reserved_ip.0"), "10.31.0.2");
    assert_eq!(data_dir.read("last_reserved_ip.1"), "fd00::2");
    assert_eq!(data_dir.read("lock"), "");
    let mode = |name: &str| {
        fs::metadata(data_dir.leases().join(name))
            .unwrap()
            .permissions()
            .mode()
            & 0o777
    };
    assert_eq!(
        (
            mode("10.31.0.2"),
            mode("last_reserved_ip.0"),
            mode("lock"),
            mode("")
        ),
        (0o600, 0o600, 0o750, 0o755)
    );
}

#[test]
fn addresses_are_leased_in_round_robin_order() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/29"}));
    let first: Vec<_> = (0..5)
        .map(|index| add(&format!("k{index}"), &conf))
        .collect();
    assert_eq!(
        first,
        ["10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "10.0.0.6"]
    );
    let (code, message) = expect_error(call("ADD", "k5", &conf));
    assert_eq!(code, 11);
    assert!(message.starts_with("failed to allocate for range 0: no IP addresses available in range set: 10.0.0.1-10.0.0.6"), "{message}");
    call("DEL", "k1", &conf).unwrap();
    call("DEL", "k3", &conf).unwrap();
    // The search begins after the last leased address and wraps around.
    assert_eq!(add("k6", &conf), "10.0.0.3");
    assert_eq!(add("k7", &conf), "10.0.0.5");
    // The last leased address is tried last.
    call("DEL", "k7", &conf).unwrap();
    assert_eq!(add("k8", &conf), "10.0.0.5");
}

#[test]
fn an_attachment_gets_one_address_of_each_range_set() {
    let data_dir = DataDir::new();
    let pool = json!([{"subnet": "10.1.0.0/30"}, {"subnet": "10.2.0.0/30"}]);
    let conf = data_dir.conf(json!({"ranges": [pool, [{"subnet": "10.3.0.0/24", "rangeStart": "10.3.0.9", "gateway": "10.3.0.10"}]]}));
    assert_eq!(add("a", &conf), "10.1.0.2,10.3.0.9");
    assert_eq!(add("b", &conf), "10.2.0.2,10.3.0.11");
    let (_, message) = expect_error(call("ADD", "c", &conf));
    assert!(
        message.contains("range set: 10.1.0.1-10.1.0.2,10.2.0.1-10.2.0.2"),
        "{message}"
    );
    // The address of the second set was not leased.
    assert_eq!(
        data_dir.addresses(),
        ["10.1.0.2", "10.2.0.2", "10.3.0.11", "10.3.0.9"]
    );
}

#[test]
fn first_and_last_addresses_of_ranges_can_be_leased() {
    for (range, expected) in [
        (
            json!({"subnet": "10.0.0.0/24", "rangeStart": "10.0.0.0"}),
            "10.0.0.0",
        ),
        (
            json!({"subnet": "10.0.0.0/24", "rangeStart": "10.0.0.255", "rangeEnd": "10.0.0.255"}),
            "10.0.0.255",
        ),
        (
            json!({"subnet": "10.0.0.0/24", "gateway": "10.0.0.254"}),
            "10.0.0.1",
        ),
        (
            json!({"subnet": "fd00::/64", "rangeStart": "fd00::ffff:ffff:ffff:ffff"}),
            "fd00::ffff:ffff:ffff:ffff",
        ),
        (json!({"subnet": "::/0"}), "::2"),
        (json!({"subnet": "0.0.0.0/0"}), "0.0.0.2"),
    ] {
        let data_dir = DataDir::new();
        assert_eq!(add("k", &data_dir.conf(range.clone())), expected, "{range}");
    }
}

#[test]
fn add_leases_all_requested_addresses_or_none() {
    let data_dir = DataDir::new();
    let ranges = json!({"ranges": [[{"subnet": "10.0.0.0/24"}], [{"subnet": "fd00::/64"}]]});
    let conf = data_dir.conf(ranges.clone());
    let with = |source: &str, ips: &[&str]| {
        let mut conf = conf.clone();
        match source {
            "args" => conf["args"] = json!({"cni": {"ips": ips}}),
            _ => conf["runtimeConfig"] = json!({"ips": ips}),
        }
        conf
    };
    let by_args = call_with(&HostLocal, &env("ADD", "a", "eth0", "IP=10.0.0.50"), &conf);
    assert_eq!(addresses(&by_args), ["10.0.0.50", "fd00::2"]);
    assert_eq!(
        add("b", &with("args", &["fd00::50", "10.0.0.51"])),
        "10.0.0.51,fd00::50"
    );
    assert_eq!(
        add("c", &with("runtime", &["10.0.0.52/8"])),
        "10.0.0.52,fd00::3"
    );
    let before = data_dir.addresses();
    for (ips, part) in [
        (
            &["10.0.0.50"][..],
            "requested IP address 10.0.0.50 is not available in range set 10.0.0.1-10.0.0.254",
        ),
        (&["10.0.0.1"], "gateway"),
        (
            &["192.0.2.1"],
            "failed to allocate all requested IPs: 192.0.2.1",
        ),
        (
            &["10.0.0.60", "10.0.0.61"],
            "failed to allocate all requested IPs: 10.0.0.61",
        ),
        (&["fd00::50"], "fd00::50 is not available"),
    ] {
        let (code, message) = expect_error(call("ADD", "d", &with("runtime", ips)));
        assert!(code == 7 && message.contains(part), "{code}: {message}");
        assert_eq!(data_dir.addresses(), before, "{ips:?}");
    }
    // MAC is for the plugin that calls host-local.
    call_with(
        &HostLocal,
        &env("ADD", "e", "eth0", "MAC=02:00:00:00:00:01"),
        &conf,
    )
    .unwrap();
}

#[test]
fn an_address_can_be_requested_several_times() {
    let data_dir = DataDir::new();
    let mut conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    conf["runtimeConfig"] = json!({"ips": ["10.0.0.7", "10.0.0.7/24", "::ffff:10.0.0.7"]});
    let outcome = call_with(&HostLocal, &env("ADD", "k", "eth0", "IP=10.0.0.7"), &conf);
    assert_eq!(addresses(&outcome), ["10.0.0.7"]);
    assert_eq!(expect_error(call("ADD", "other", &conf)).0, 7);
}

#[test]
fn an_unspecified_gateway_frees_the_first_address() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24", "gateway": "0.0.0.0"}));
    assert_eq!(add("k", &conf), "10.0.0.1");
}

#[test]
fn resolv_conf_may_be_dev_null_but_no_other_device() {
    let data_dir = DataDir::new();
    let conf = |path| data_dir.conf(json!({"subnet": "10.0.0.0/24", "resolvConf": path}));
    let result = call("ADD", "k", &conf("/dev/null")).unwrap();
    assert_eq!(result.get("dns"), None);
    assert_eq!(expect_error(call("ADD", "l", &conf("/dev/zero"))).0, 7);
}

#[test]
fn requests_may_use_reserved_addresses_and_do_not_advance_round_robin() {
    let data_dir = DataDir::new();
    let ranges = json!([[{"subnet": "10.0.0.0/29"}], [{"subnet": "fd00::/64"}]]);
    let conf = data_dir.conf(json!({"ranges": ranges, "reservedAddresses": 2}));
    let requesting = |address: &str| {
        let mut conf = conf.clone();
        conf["args"] = json!({"cni": {"ips": [address]}});
        conf
    };
    assert_eq!(add("a", &requesting("10.0.0.5")), "10.0.0.5,fd00::4");
    assert_eq!(add("b", &conf), "10.0.0.4,fd00::5");
    assert_eq!(add("c", &conf), "10.0.0.6,fd00::6");
    assert_eq!(expect_error(call("ADD", "d", &conf)).0, 11);
    assert_eq!(add("d", &requesting("10.0.0.2")), "10.0.0.2,fd00::7");

    for count in [-1, 5] {
        let conf = data_dir.conf(json!({"ranges": ranges, "reservedAddresses": count}));
        let (code, message) = expect_error(call("ADD", "e", &conf));
        assert!(
            code == 7 && message.contains("reservedAddresses") && message.contains("write 0 to 4"),
            "{message}"
        );
    }
}

#[test]
fn ranges_of_the_runtime_take_precedence() {
    let data_dir = DataDir::new();
    let mut conf =
        data_dir.conf(json!({"subnet": "10.0.0.0/24", "ranges": [[{"subnet": "10.1.0.0/24"}]]}));
    conf["runtimeConfig"] = json!({"ipRanges": [[{"subnet": "10.2.0.0/24"}]]});
    assert_eq!(add("k", &conf), "10.2.0.2,10.0.0.2,10.1.0.2");
    assert_eq!(data_dir.read("last_reserved_ip.0"), "10.2.0.2");
}

#[test]
fn each_interface_of_a_container_gets_one_address_per_range_set() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    let call_for = |command, ifname| call_with(&HostLocal, &env(command, "k", ifname, ""), &conf);
    assert_eq!(addresses(&call_for("ADD", "eth0")), ["10.0.0.2"]);
    assert_eq!(addresses(&call_for("ADD", "eth1")), ["10.0.0.3"]);
    let (code, message) = expect_error(call_for("ADD", "eth0"));
    assert!(
        code == 4
            && message
                .contains("10.0.0.2 has been allocated to k, duplicate allocation is not allowed"),
        "{code}: {message}"
    );
    // As in the reference, a request for another address gets a second lease. DEL releases both.
    let mut request = conf.clone();
    request["runtimeConfig"] = json!({"ips": ["10.0.0.77"]});
    assert_eq!(add("k", &request), "10.0.0.77");
    assert_eq!(expect_error(call("ADD", "k", &request)).0, 4);
    call_for("DEL", "eth0").unwrap();
    assert_eq!(data_dir.addresses(), ["10.0.0.3"]);
    assert_eq!(addresses(&call_for("ADD", "eth0")), ["10.0.0.4"]);
}

#[test]
fn del_releases_old_leases_without_interface_name() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    data_dir.write("10.0.0.7", "k\n");
    data_dir.write("10.0.0.8", "  other \r\n");
    call("DEL", "k", &conf).unwrap();
    assert_eq!(data_dir.addresses(), ["10.0.0.8"]);
    call("DEL", "unknown", &conf).unwrap();
    call(
        "DEL",
        "k",
        &DataDir::new().conf(json!({"subnet": "10.0.0.0/24"})),
    )
    .unwrap();
}

#[test]
fn del_succeeds_with_invalid_ranges() {
    let data_dir = DataDir::new();
    add("k", &data_dir.conf(json!({"subnet": "10.0.0.0/24"})));
    call(
        "DEL",
        "k",
        &data_dir.conf(json!({"ranges": [[{"subnet": "invalid"}]], "resolvConf": "/none"})),
    )
    .unwrap();
    assert_eq!(data_dir.addresses(), [""; 0]);
}

#[test]
fn changes_by_other_programs_are_detected() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/28"}));
    add("a", &conf);
    // Another program creates and removes a lease, possibly within one tick of the clock.
    for round in 0..50 {
        let name = format!("10.0.0.{}", 3 + round % 10);
        data_dir.write(&name, "other\r\neth0");
        assert!(
            call("CHECK", "other", &conf).is_ok(),
            "round {round}: the new lease was not detected"
        );
        fs::remove_file(data_dir.leases().join(&name)).unwrap();
        assert!(
            call("CHECK", "other", &conf).is_err(),
            "round {round}: the removed lease was not detected"
        );
    }
    data_dir.write("10.0.0.9", "other\r\neth0");
    call("DEL", "other", &conf).unwrap();
    assert_eq!(data_dir.addresses(), ["10.0.0.2"]);
}

#[test]
fn a_missing_or_damaged_index_is_rebuilt() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    let index = data_dir.path().join(".heddle/net");
    for damage in [0, 1, 2] {
        add("k", &conf);
        match damage {
            0 => fs::remove_dir_all(data_dir.path().join(".heddle")).unwrap(),
            1 => fs::write(index.join("unknown"), "x").unwrap(),
            _ => {
                for entry in fs::read_dir(&index).unwrap() {
                    let path = entry.unwrap().path();
                    fs::remove_file(&path).unwrap();
                    symlink("invalid", path).unwrap();
                }
            }
        }
        expect_error(call("ADD", "k", &conf));
        call("DEL", "k", &conf).unwrap();
        assert_eq!(data_dir.addresses(), [""; 0], "damage {damage}");
    }
}

#[test]
fn leases_work_without_an_index() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    // A file in the place of the index stops root as well.
    let private = data_dir.path().join(".heddle");
    fs::create_dir(&private).unwrap();
    fs::write(private.join("net"), "").unwrap();
    assert_eq!(add("a", &conf), "10.0.0.2");
    assert_eq!(add("b", &conf), "10.0.0.3");
    assert_eq!(expect_error(call("ADD", "a", &conf)).0, 4);
    call("CHECK", "a", &conf).unwrap();
    call("DEL", "a", &conf).unwrap();
    assert_eq!(data_dir.addresses(), ["10.0.0.3"]);
    fs::remove_file(private.join("net")).unwrap();
    call("DEL", "b", &conf).unwrap();
    assert_eq!(data_dir.addresses(), [""; 0]);
}

/// Gives the index entries of these addresses another boot id.
fn simulate_reboot(data_dir: &DataDir, addresses: &[&str]) {
    let index = data_dir.path().join(".heddle/net");
    let leases = File::open(data_dir.leases()).unwrap();
    let times = leases.metadata().unwrap().modified().unwrap();
    let mut changed = 0;
    for entry in fs::read_dir(&index).unwrap() {
        let path = entry.unwrap().path();
        let target = fs::read_link(&path).unwrap();
        let (_, address) = target.to_str().unwrap().split_once(' ').unwrap();
        if addresses.contains(&address) {
            fs::remove_file(&path).unwrap();
            symlink(format!("earlier-boot-id {address}"), &path).unwrap();
            changed += 1;
        }
    }
    assert_eq!(changed, addresses.len());
    File::open(&index).unwrap().set_modified(times).unwrap();
}

#[test]
fn container_restarted_after_a_reboot_keeps_its_address() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    assert_eq!(add("a", &conf), "10.0.0.2");
    assert_eq!(add("b", &conf), "10.0.0.3");
    expect_error(call("ADD", "a", &conf));
    simulate_reboot(&data_dir, &["10.0.0.2"]);
    assert_eq!(add("a", &conf), "10.0.0.2");
    expect_error(call("ADD", "b", &conf));
}

#[test]
fn a_new_lease_of_another_program_is_current_after_a_reboot() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    add("restarted", &conf);
    simulate_reboot(&data_dir, &["10.0.0.2"]);
    fs::remove_file(data_dir.leases().join("10.0.0.2")).unwrap();
    data_dir.write("10.0.0.3", "restarted\r\neth0");
    let mut request = conf.clone();
    request["runtimeConfig"] = json!({"ips": ["10.0.0.3"]});
    assert_eq!(expect_error(call("ADD", "other", &request)).0, 7);
}

#[test]
fn empty_and_pre_boot_leases_are_not_current() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    add("old", &conf);
    add("new", &conf);
    simulate_reboot(&data_dir, &["10.0.0.2"]);
    data_dir.write("10.0.0.4", "");
    data_dir.write("10.0.0.5", "of-the-reference-plugin\r\neth0");
    let leases = ipam::read_current_leases(&data_dir.leases()).unwrap();
    let mut current: Vec<_> = leases.iter().map(|it| it.address.to_string()).collect();
    current.sort();
    assert_eq!(current, ["10.0.0.3", "10.0.0.5"]);
}

#[test]
fn leases_of_an_earlier_boot_are_reclaimed_when_the_range_is_exhausted() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/29"}));
    for id in ["a", "b", "c", "d"] {
        add(id, &conf);
    }
    simulate_reboot(&data_dir, &["10.0.0.3", "10.0.0.4"]);
    // Their leases remain while other addresses are free, because the runtime may still call DEL.
    assert_eq!(add("e", &conf), "10.0.0.6");
    assert_eq!(data_dir.addresses().len(), 5);
    call("STATUS", "", &conf).unwrap();
    assert_eq!(add("f", &conf), "10.0.0.3");
    assert_eq!(add("g", &conf), "10.0.0.4");
    let (_, message) = expect_error(call("ADD", "h", &conf));
    assert!(message.contains("5 of 5"), "{message}");
    expect_error(call("STATUS", "", &conf));
}

#[test]
fn empty_leases_after_a_power_failure_are_reclaimed() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/29"}));
    for last in 2..=6 {
        data_dir.write(&format!("10.0.0.{last}"), "");
    }
    add("k", &conf);
    let mut request = conf.clone();
    data_dir.write("10.0.0.5", "");
    request["runtimeConfig"] = json!({"ips": ["10.0.0.5"]});
    assert_eq!(add("fixed", &request), "10.0.0.5");
}

#[test]
fn an_invalid_last_reserved_ip_is_ignored() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    data_dir.write("last_reserved_ip.0", "inv\0alid");
    assert_eq!(add("k", &conf), "10.0.0.2");
    data_dir.write("last_reserved_ip.0", "192.0.2.1");
    assert_eq!(add("l", &conf), "10.0.0.3");
    // Nothing remains of the longer previous content.
    assert_eq!(data_dir.read("last_reserved_ip.0"), "10.0.0.3");
}

#[test]
fn check_compares_the_leases_with_prev_result() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    let mut checked = conf.clone();
    checked["prevResult"] = call("ADD", "k", &conf).unwrap();
    call("CHECK", "k", &checked).unwrap();
    checked["prevResult"]["ips"][0]["address"] = "10.0.0.9/24".into();
    let (_, message) = expect_error(call("CHECK", "k", &checked));
    assert!(message.contains("10.0.0.9"), "{message}");
    // Addresses outside the configured ranges are ignored.
    checked["prevResult"]["ips"][0]["address"] = "192.0.2.9/24".into();
    call("CHECK", "k", &checked).unwrap();
    call("DEL", "k", &conf).unwrap();
    expect_error(call("CHECK", "k", &checked));
}

#[test]
fn check_ignores_further_addresses_and_settings_that_only_add_uses() {
    let data_dir = DataDir::new();
    let mut conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    add("k", &conf);
    conf["prevResult"] = json!({"ips": [{"address": "10.0.0.99/24"}, {"address": "10.0.0.2/24"}]});
    call("CHECK", "k", &conf).unwrap();
    conf["ipam"]["resolvConf"] = "/none".into();
    call("CHECK", "k", &conf).unwrap();
    expect_error(call("CHECK", "other", &conf));
}

#[test]
fn gc_releases_leases_of_invalid_attachments() {
    let data_dir = DataDir::new();
    let mut conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    for id in ["live", "stale"] {
        add(id, &conf);
    }
    data_dir.write("10.0.0.20", "old-stale");
    data_dir.write("10.0.0.21", "live");
    data_dir.write("10.0.0.22", "live\r\neth9");
    call("GC", "", &conf).unwrap();
    assert_eq!(
        data_dir.addresses().len(),
        5,
        "GC without a list must not remove leases"
    );
    for key in ["cni.dev/valid-attachments", "cni.dev/attachments"] {
        conf[key] = json!([{"containerID": "live", "ifname": "eth0"}]);
        call("GC", "", &conf).unwrap();
        assert_eq!(data_dir.addresses(), ["10.0.0.2", "10.0.0.21"]);
    }
}

#[test]
fn a_lock_timeout_reports_the_process_that_holds_the_lock() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/24"}));
    add("k", &conf);
    let lock = File::open(data_dir.leases().join("lock")).unwrap();
    lock.lock().unwrap();
    let (code, message) = expect_error(call("ADD", "l", &conf));
    let holder = format!("process {}", std::process::id());
    assert!(
        code == 11 && message.contains(&holder) && message.contains("lock"),
        "{code}: {message}"
    );
    lock.unlock().unwrap();
    let waiting = std::thread::scope(|scope| {
        lock.lock().unwrap();
        let waiting = scope.spawn(|| add("l", &conf));
        std::thread::sleep(Duration::from_millis(30));
        lock.unlock().unwrap();
        waiting.join().unwrap()
    });
    assert_eq!(waiting, "10.0.0.3");
}

#[test]
fn concurrent_calls_get_different_addresses() {
    let data_dir = DataDir::new();
    let conf = data_dir.conf(json!({"subnet": "10.0.0.0/16"}));
    let mut all: Vec<String> = std::thread::scope(|scope| {
        let conf = &conf;
        let threads: Vec<_> = (0..16)
            .map(|thread| {
                scope.spawn(move || {
                    (0..20)
                        .map(|pod| add(&format!("k{thread}-{pod}"), conf))
                        .collect::<Vec<_>>()
                })
            })
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    all.sort();
    all.dedup();
    assert_eq!(all.len(), 320);
    assert_eq!(data_dir.addresses(), all);
}
