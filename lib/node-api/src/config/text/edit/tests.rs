use std::path::Path;

use proptest::prelude::*;
use proptest::sample::select;
use toml::Value;

use crate::config::new::EXAMPLE;
use crate::config::{Config, ConfigText, SettingKey};

const FILES: [&str; 5] = [
    EXAMPLE,
    "",
    "# Grüße\n\t\"vni\"=7 # mine\n# old\ndirect_routing = 'never'\nmasquerade_exclude = [\n  '10.0.0.0/8',\n]\n\n  [ conntrack ] # table\n  # least\n  min = 1\nudp_seconds = 2\n",
    "etcd_user = \"\"\"\nvni = 9\"\"\"\nconntrack = {min = 1, udp_seconds = 2} # inline\n# end",
    "conntrack.min = 1 # dotted\nvni = 0x10\nconntrack.udp_seconds = 2\n[bgp]\nasn = 1\n# router\n[[bgp.peers]]\naddress = '192.0.2.1'\nasn = 2\n",
];

fn file(text: &str) -> ConfigText {
    ConfigText::new(Path::new("heddle.toml"), text.into()).unwrap()
}

/// A key, the typed text, and the value that it means.
fn settings() -> impl Strategy<Value = (&'static str, String, Value)> {
    let ranges = prop::collection::vec(any::<u8>().prop_map(|n| format!("10.{n}.0.0/16")), 0..3);
    prop_oneof![
        (select(vec!["vni", "conntrack.min"]), 1..9999_i64).prop_map(|(key, n)| (
            key,
            n.to_string(),
            Value::from(n)
        )),
        any::<bool>().prop_map(|on| ("multicast", on.to_string(), Value::from(on))),
        select(vec!["auto", "native"]).prop_map(|word| (
            "routing",
            word.to_owned(),
            Value::from(word)
        )),
        "[0-9]{1,4}|true|[a-z\\[{][ -\"$-~é]{0,20}".prop_map(|text| (
            "etcd_user",
            text.clone(),
            Value::from(text)
        )),
        ranges
            .clone()
            .prop_map(|list| ("masquerade_exclude", list.join(", "), Value::from(list))),
        ranges.prop_map(|list| ("direct_access", format!("{list:?}"), Value::from(list))),
    ]
}

fn other_settings(text: &ConfigText, key: &SettingKey) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, value) in &text.table {
        match value.as_table() {
            Some(table) => lines.extend(
                table
                    .iter()
                    .map(|(inner, value)| format!("{name}.{inner}={value}")),
            ),
            None => lines.push(format!("{name}={value}")),
        }
    }
    lines.retain(|line| !line.starts_with(&format!("{key}=")));
    lines
}

fn comments(text: &ConfigText) -> Vec<String> {
    text.text
        .lines()
        .filter_map(|line| Some(line.split_once('#')?.1.trim().to_owned()))
        .collect()
}

proptest! {
    #[test]
    fn set_and_unset_change_only_their_key(
        layout in select(FILES.to_vec()),
        ending in select(vec!["\n", "\r\n"]),
        mark in select(vec!["", "\u{feff}"]),
        changes in prop::collection::vec((settings(), any::<bool>()), 1..4),
    ) {
        let saved = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&saved, mark.to_owned() + &layout.replace('\n', ending)).unwrap();
        let mut text = ConfigText::read(saved.path()).unwrap();
        for ((key, typed, value), is_removed) in changes {
            let key = SettingKey::new(key);
            let before = (other_settings(&text, &key), comments(&text));
            text.assign(&key, &typed).unwrap();
            let config: Config = text.table.clone().try_into().unwrap();
            let effective = toml::Table::try_from(config).unwrap();
            prop_assert_eq!(key.find(&effective), Some(&value));
            if is_removed {
                text.remove(&key).unwrap();
                prop_assert_eq!(key.find(&text.table), None);
            }
            prop_assert_eq!((other_settings(&text, &key), comments(&text)), before);
            prop_assert!(layout.is_empty() || !text.text.replace(ending, "").contains('\n'));
        }
    }
}

#[test]
fn tables_are_replaced_and_removed_as_a_whole() {
    let mut text = file(FILES[4]);
    text.assign(
        &SettingKey::new("bgp.peers"),
        "[{address = '192.0.2.9', asn = 3}]",
    )
    .unwrap();
    assert_eq!(text.table["bgp"]["peers"][0]["asn"], Value::from(3));
    text.remove(&SettingKey::new("bgp")).unwrap();
    text.remove(&SettingKey::new("conntrack")).unwrap();
    assert_eq!(text.text, "# dotted\nvni = 0x10\n# router\n");
}

#[test]
fn mistakes_are_named_and_change_nothing() {
    for (key, typed, message) in [
        ("multicats", "true", "did you mean \"multicast\""),
        ("bgp.ans", "1", "unknown key \"ans\""),
        ("bgp.peers.asn", "1", "use \"bgp.peers\" as a whole"),
        ("", "1", "unknown key"),
        ("multicast", "true\nvni = 2", "line break"),
        ("etcd_user", "\"a\"\nvni = 2", "line break"),
        ("bgp.peers", "[{password='(redacted)'}]", "the secret"),
        ("bgp.peers", "[{password=hunter2,asn=1}]", "is not TOML"),
    ] {
        let mut text = file("");
        let problem = text.assign(&SettingKey::new(key), typed).unwrap_err();
        assert!(problem.to_string().contains(message), "{problem}");
        assert_eq!(text.text, "");
    }
}

#[test]
fn setting_node_name_removes_the_generated_mark() {
    let mut text = file("node_name = 'ubuntu-2'\n");
    assert!(!text.has_generated_name());
    text.mark_name_as_generated();
    assert!(text.has_generated_name());
    text.assign(&SettingKey::new("node_name"), "db-1").unwrap();
    assert!(!text.has_generated_name());
}

#[test]
fn edit_of_an_old_file_keeps_its_comments_and_meaning() {
    let saved = tempfile::NamedTempFile::new().unwrap();
    let old = "# a\npeers = ['n1'] # b\nrouting = 'vxlan'\n# c\ndirect_routing = 'never'\n";
    std::fs::write(&saved, old).unwrap();
    let mut text = ConfigText::read(saved.path()).unwrap();
    text.assign(&SettingKey::new("routing"), "auto").unwrap();
    assert_eq!(
        text.text,
        "# a\nelectors = ['n1'] # b\nrouting = \"auto\"\n# c\n#direct_routing = 'never'\n"
    );
}

#[test]
fn all_keys_are_known() {
    let keys = SettingKey::all();
    for name in [
        "vni",
        "bgp",
        "bgp.peers",
        "conntrack.min",
        "load_balancer.class",
    ] {
        assert!(keys.contains(&SettingKey::new(name)), "{name}");
    }
    for key in keys {
        key.check_known(Path::new("heddle.toml")).unwrap();
    }
}
