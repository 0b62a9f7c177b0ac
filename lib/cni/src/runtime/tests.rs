//! Chains of plugins and cached results. Expected inputs and files were recorded with cnitool
//! 1.3.0.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::*;
use crate::testing::PluginDir;

const CONFLIST: &str = r#"{"cniVersion":"1.0.0","cniVersions":["0.3.1","0.4.0","1.0.0","1.1.0","2.0.0"],"name":"net1","plugins":[
 {"type":"one","capabilities":{"portMappings":true,"ips":false,"mac":true},"x":{"b":1,"a":null},"name":"inner"},{"type":"two"}]}
"#;
const ONE: &str = r#"{"interfaces":[{"name":"a","mtu":5},{"name":"eth0","sandbox":"/x"}],"ips":[{"address":"10.0.0.2/24","interface":1,"gateway":"10.0.0.1"}],"routes":[{"dst":"0.0.0.0/0","priority":4}]}"#;
const TWO: &str = r#"{"ips":[{"address":"10.0.0.3/24","interface":0}],"interfaces":[{"name":"ab"}],"dns":{"search":["x"]}}"#;
const ID: &str = "cnitool-352833ea4e7f1a968163";

/// A runtime with plugins that print [`ONE`] or [`TWO`], or fail if the file
/// `fail.<COMMAND>.<name>` exists.
fn runtime() -> (PluginDir, Runtime) {
    let plugins = PluginDir::new();
    for (name, result) in [("one", ONE), ("two", TWO), ("three", TWO)] {
        plugins.file(&format!("{name}.json"), result);
        let dir = plugins.path().display();
        plugins.create(
            name,
            &format!(
                "if [ -e {dir}/fail.$command.{name} ]; then\n\
                 echo '{{\"code\":11,\"msg\":\"later\",\"details\":\"why\"}}'; exit 1; fi\n\
                 [ $command != ADD ] || cat {dir}/{name}.json"
            ),
        );
    }
    let runtime = Runtime {
        path: vec![plugins.bin()],
        cache_dir: plugins.path().join("cache"),
    };
    (plugins, runtime)
}

fn list() -> Conflist {
    Conflist::parse(CONFLIST.as_bytes()).unwrap()
}

fn rt() -> RuntimeConf {
    RuntimeConf {
        attachment: Attachment {
            container_id: ID.into(),
            ifname: "eth0".into(),
        },
        netns: Some("/tmp/ns".into()),
        args: vec![("IP".into(), "1".into()), ("K".into(), "v".into())],
        capability_args: json!({"portMappings": [{"hostPort": 1}], "ips": ["x"], "zz": 1})
            .as_object()
            .unwrap()
            .clone(),
    }
}

#[test]
fn add_executes_the_chain_and_caches_the_result_as_libcni_does() {
    let (plugins, runtime) = runtime();
    let result = runtime.add(&list(), &rt()).unwrap();
    assert_eq!(
        result,
        AddResult::from_json(&serde_json::from_str(TWO).unwrap(), Version::LATEST).unwrap()
    );
    assert_eq!(plugins.take_calls(), ["ADD one", "ADD two"]);
    assert_eq!(
        plugins.stdin("ADD", "one").to_string(),
        r#"{"capabilities":{"ips":false,"mac":true,"portMappings":true},"cniVersion":"1.1.0","name":"net1","runtimeConfig":{"portMappings":[{"hostPort":1}]},"type":"one","x":{"a":null,"b":1}}"#
    );
    assert_eq!(
        plugins.stdin("ADD", "two").to_string(),
        r#"{"cniVersion":"1.1.0","name":"net1","prevResult":{"cniVersion":"1.1.0","interfaces":[{"mtu":5,"name":"a"},{"name":"eth0","sandbox":"/x"}],"ips":[{"address":"10.0.0.2/24","gateway":"10.0.0.1","interface":1}],"routes":[{"dst":"0.0.0.0/0","priority":4}]},"type":"two"}"#
    );
    assert_eq!(
        plugins.env("ADD", "two"),
        [
            "CNI_ARGS=IP=1;K=v",
            "CNI_COMMAND=ADD",
            &format!("CNI_CONTAINERID={ID}"),
            "CNI_IFNAME=eth0",
            "CNI_NETNS=/tmp/ns",
            &format!("CNI_PATH={}", plugins.bin().display()),
        ]
    );
    let file = runtime.cache_dir.join(format!("results/net1-{ID}-eth0"));
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        r#"{"kind":"cniCacheV1","containerId":"cnitool-352833ea4e7f1a968163","config":"eyJjbmlWZXJzaW9uIjoiMS4wLjAiLCJjbmlWZXJzaW9ucyI6WyIwLjMuMSIsIjAuNC4wIiwiMS4wLjAiLCIxLjEuMCIsIjIuMC4wIl0sIm5hbWUiOiJuZXQxIiwicGx1Z2lucyI6WwogeyJ0eXBlIjoib25lIiwiY2FwYWJpbGl0aWVzIjp7InBvcnRNYXBwaW5ncyI6dHJ1ZSwiaXBzIjpmYWxzZSwibWFjIjp0cnVlfSwieCI6eyJiIjoxLCJhIjpudWxsfSwibmFtZSI6ImlubmVyIn0seyJ0eXBlIjoidHdvIn1dfQo=","ifName":"eth0","networkName":"net1","netns":"/tmp/ns","cniArgs":[["IP","1"],["K","v"]],"capabilityArgs":{"ips":["x"],"portMappings":[{"hostPort":1}],"zz":1},"result":{"cniVersion":"1.1.0","dns":{"search":["x"]},"interfaces":[{"name":"ab"}],"ips":[{"address":"10.0.0.3/24","interface":0}]}}"#
    );
    let mode = |path: &std::path::Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&file), mode(file.parent().unwrap())), (0o600, 0o700));
    assert_eq!(
        fs::read_dir(file.parent().unwrap()).unwrap().count(),
        1,
        "no temporary file is left"
    );
}

#[test]
fn a_failed_add_stops_the_chain_and_caches_nothing() {
    let (plugins, runtime) = runtime();
    plugins.file("fail.ADD.one", "");
    let error = runtime.add(&list(), &rt()).unwrap_err();
    assert_eq!(error.code, Code::TryAgainLater);
    assert_eq!(
        error.to_string(),
        r#"plugin type="one" name="inner" failed (add): later; why"#
    );
    assert_eq!(plugins.take_calls(), ["ADD one"]);
    assert!(!runtime.cache_dir.exists());
}

#[test]
fn check_and_del_receive_the_cached_result() {
    let (plugins, runtime) = runtime();
    runtime.add(&list(), &rt()).unwrap();
    plugins.take_calls();
    runtime.check(&list(), &rt()).unwrap();
    assert_eq!(plugins.take_calls(), ["CHECK one", "CHECK two"]);
    let prev = json!({"cniVersion": "1.1.0", "dns": {"search": ["x"]}, "interfaces": [{"name": "ab"}],
        "ips": [{"address": "10.0.0.3/24", "interface": 0}]});
    assert_eq!(plugins.stdin("CHECK", "one")["prevResult"], prev);

    plugins.file("fail.DEL.one", "");
    let error = runtime.del(&list(), &rt()).unwrap_err();
    assert_eq!(
        error.to_string(),
        r#"plugin type="one" name="inner" failed (delete): later; why"#
    );
    assert!(
        runtime.cached_result(&list(), &rt()).unwrap().is_some(),
        "a failed DEL must keep the cached result"
    );
    fs::remove_file(plugins.path().join("fail.DEL.one")).unwrap();
    plugins.take_calls();
    runtime.del(&list(), &rt()).unwrap();
    assert_eq!(plugins.take_calls(), ["DEL two", "DEL one"]);
    assert_eq!(plugins.stdin("DEL", "two")["prevResult"], prev);
    assert_eq!(runtime.cached_result(&list(), &rt()), Ok(None));
    runtime.del(&list(), &rt()).unwrap();
    assert_eq!(plugins.stdin("DEL", "two").get("prevResult"), None);
}

#[test]
fn del_succeeds_with_an_invalid_or_old_cached_result() {
    let (plugins, runtime) = runtime();
    let file = format!("cache/results/net1-{ID}-eth0");
    for (text, prev) in [
        ("", None),
        ("{", None),
        (r#"{"cniVersion": "9.0.0"}"#, None),
        (
            r#"{"cniVersion": "0.2.0", "ip4": {"ip": "10.0.0.2/24"}}"#,
            Some(json!({"cniVersion": "1.1.0", "ips": [{"address": "10.0.0.2/24"}]})),
        ),
    ] {
        plugins.file(&file, text);
        assert_eq!(
            runtime.check(&list(), &rt()).is_err(),
            prev.is_none(),
            "{text}"
        );
        runtime.del(&list(), &rt()).unwrap();
        assert_eq!(
            plugins.stdin("DEL", "one").get("prevResult"),
            prev.as_ref(),
            "{text}"
        );
        assert!(!plugins.path().join(&file).exists());
    }
}

#[test]
fn gc_deletes_stale_cached_attachments_before_gc_of_the_plugins() {
    let (plugins, runtime) = runtime();
    let other = Attachment {
        container_id: "other".into(),
        ifname: "eth0".into(),
    };
    runtime.add(&list(), &rt()).unwrap();
    runtime
        .add(
            &list(),
            &RuntimeConf {
                attachment: other.clone(),
                ..rt()
            },
        )
        .unwrap();
    let mut elsewhere = list();
    elsewhere.name = "net2".into();
    runtime.add(&elsewhere, &rt()).unwrap();
    plugins.take_calls();

    runtime
        .gc(&list(), Some(std::slice::from_ref(&other)))
        .unwrap();
    assert_eq!(
        plugins.take_calls(),
        ["DEL two", "DEL one", "GC one", "GC two"]
    );
    assert!(
        plugins
            .env("DEL", "one")
            .contains(&format!("CNI_CONTAINERID={ID}"))
    );
    assert!(
        plugins
            .env("DEL", "one")
            .contains(&"CNI_ARGS=IP=1;K=v".to_owned())
    );
    assert!(
        plugins
            .env("GC", "one")
            .contains(&"CNI_CONTAINERID=".to_owned())
    );
    let valid = json!([{"containerID": "other", "ifname": "eth0"}]);
    let stdin = plugins.stdin("GC", "two");
    assert_eq!(
        (
            &stdin["cni.dev/valid-attachments"],
            &stdin["cni.dev/attachments"]
        ),
        (&valid, &valid)
    );
    assert_eq!(stdin.get("prevResult"), None);

    // As in libcni: without a list, all cached attachments are deleted, and the plugins do not
    // receive a list.
    runtime.gc(&list(), None).unwrap();
    assert_eq!(
        plugins.take_calls(),
        ["DEL two", "DEL one", "GC one", "GC two"]
    );
    assert_eq!(
        plugins.stdin("GC", "two").to_string(),
        r#"{"cniVersion":"1.1.0","name":"net1","type":"two"}"#
    );
    assert!(
        runtime.cached_result(&elsewhere, &rt()).unwrap().is_some(),
        "attachments to other networks must remain"
    );
}

#[test]
fn gc_continues_after_errors_and_reports_all_of_them() {
    let (plugins, runtime) = runtime();
    runtime.add(&list(), &rt()).unwrap();
    for fail in ["fail.DEL.two", "fail.GC.one", "fail.GC.two"] {
        plugins.file(fail, "");
    }
    let error = runtime.gc(&list(), None).unwrap_err();
    assert_eq!(error.code, Code::TryAgainLater);
    assert_eq!(
        error.to_string(),
        format!(
            "failed to delete stale attachment {ID} eth0: plugin type=\"two\" failed (delete): later; why\n\
             failed to GC plugin one: later; why\nfailed to GC plugin two: later; why"
        )
    );
}

#[test]
fn commands_that_the_version_does_not_support_are_not_executed() {
    let (plugins, runtime) = runtime();
    runtime.status(&list()).unwrap();
    assert_eq!(plugins.take_calls(), ["STATUS one", "STATUS two"]);
    plugins.file("fail.STATUS.one", "");
    let error = runtime.status(&list()).unwrap_err();
    assert_eq!(
        (error.code, error.to_string()),
        (Code::TryAgainLater, "later; why".into())
    );
    plugins.take_calls();

    let mut old = list();
    old.version = Version::V0_3_1;
    runtime.add(&old, &rt()).unwrap();
    assert_eq!(
        plugins.stdin("ADD", "two")["prevResult"]["ips"][0]["version"],
        "4"
    );
    runtime.del(&old, &rt()).unwrap();
    assert_eq!(
        plugins.stdin("DEL", "two").get("prevResult"),
        None,
        "DEL receives prevResult from 0.4.0 on"
    );
    runtime.status(&old).unwrap();
    runtime.gc(&old, None).unwrap();
    assert_eq!(
        plugins.take_calls(),
        ["ADD one", "ADD two", "DEL two", "DEL one"]
    );
    let error = runtime.check(&old, &rt()).unwrap_err();
    assert_eq!(
        error.msg,
        r#"configuration version "0.3.1" does not support the CHECK command"#
    );
}

#[test]
fn disabled_commands_are_not_executed() {
    let (plugins, runtime) = runtime();
    let text = r#"{"cniVersion": "1.1.0", "name": "n", "disableCheck": true, "disableGC": "True", "plugins": [{"type": "one"}]}"#;
    let list = Conflist::parse(text.as_bytes()).unwrap();
    runtime.check(&list, &rt()).unwrap();
    runtime.gc(&list, None).unwrap();
    assert!(plugins.take_calls().is_empty());
}

#[test]
fn invalid_names_are_rejected_before_a_plugin_is_executed() {
    let (plugins, runtime) = runtime();
    for attachment in [
        Attachment {
            container_id: "../x".into(),
            ifname: "eth0".into(),
        },
        Attachment {
            container_id: "c".into(),
            ifname: "".into(),
        },
    ] {
        let error = runtime
            .add(&list(), &RuntimeConf { attachment, ..rt() })
            .unwrap_err();
        assert_eq!(error.code, Code::InvalidEnvironment);
    }
    let mut list = list();
    list.name = "a/b".into();
    assert_eq!(
        runtime.add(&list, &rt()).unwrap_err().code,
        Code::InvalidConfig
    );
    assert!(plugins.take_calls().is_empty());
}
