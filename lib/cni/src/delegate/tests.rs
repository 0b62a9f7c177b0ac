//! Delegation to plugins that work, and to plugins that violate the protocol.

use std::fs::OpenOptions;
use std::thread;
use std::time::Duration;

use serde_json::json;

use super::*;
use crate::testing::PluginDir;
use crate::{Attachment, CniArgs, Code, Error, NetConf, Version};

fn call(plugins: &PluginDir, command: Command) -> Call {
    let doc = json!({"cniVersion": "0.4.0", "name": "net", "type": "bridge", "ipam": {"type": "pool", "Odd": null}});
    Call {
        command,
        attachment: Attachment {
            container_id: "c1".into(),
            ifname: "eth0".into(),
        },
        netns: Some("/run/netns/a".into()),
        args: CniArgs::new("IP=10.0.0.9"),
        path: vec!["/nonexistent".into(), plugins.bin()],
        netns_override: false,
        conf: NetConf::new(doc, Version::ALL, command).unwrap(),
    }
}

fn add_error(script: &str) -> Error {
    let plugins = PluginDir::new();
    plugins.create("pool", script);
    add(&call(&plugins, Command::Add), "pool").unwrap_err()
}

#[test]
fn the_delegate_receives_the_call_with_the_requested_command() {
    let plugins = PluginDir::new();
    plugins.create(
        "pool",
        r#"echo '{"ips": [{"version": "4", "address": "10.0.0.9/24"}]}'"#,
    );
    let call = call(&plugins, Command::Del);
    // The commands differ: reverting a failed ADD executes DEL of the delegate during ADD.
    let result = add(&call, "pool").unwrap();
    assert_eq!(result.ips[0].address.to_string(), "10.0.0.9/24");
    for command in [Command::Del, Command::Check, Command::Gc, Command::Status] {
        run(&call, "pool", command).unwrap();
    }
    assert_eq!(
        plugins.take_calls(),
        [
            "ADD pool",
            "DEL pool",
            "CHECK pool",
            "GC pool",
            "STATUS pool"
        ]
    );
    assert_eq!(plugins.stdin("ADD", "pool"), *call.conf.raw());
    assert_eq!(
        plugins.env("CHECK", "pool"),
        [
            "CNI_ARGS=IP=10.0.0.9".to_owned(),
            "CNI_COMMAND=CHECK".into(),
            "CNI_CONTAINERID=c1".into(),
            "CNI_IFNAME=eth0".into(),
            "CNI_NETNS=/run/netns/a".into(),
            format!("CNI_PATH=/nonexistent:{}", plugins.bin().display()),
        ]
    );
}

#[test]
fn the_error_of_the_delegate_is_returned_unchanged() {
    let error =
        add_error(r#"echo '{"code": 11, "msg": "pool locked", "details": "by 42"}'; exit 3"#);
    assert_eq!(
        error,
        Error::new(Code::TryAgainLater, "pool locked").details("by 42")
    );
    let error = add_error(r#"echo '{"cniVersion": "1.0.0", "Code": 117, "Msg": "own"}'; exit 1"#);
    assert_eq!(error, Error::new(Code::Other(117), "own"));
    let error = add_error(r#"echo '{"msg": "no code"}'; exit 1"#);
    assert_eq!(error, Error::new(Code::Internal, "no code"));
}

#[test]
fn a_failure_without_an_error_document_has_code_999() {
    for (script, msg) in [
        (
            "exit 1",
            "netplugin failed with no error message: exit status: 1",
        ),
        (
            "kill -9 $$",
            "netplugin failed with no error message: signal: 9 (SIGKILL)",
        ),
        ("echo broken >&2; exit 1", r#"netplugin failed: "broken""#),
        (
            "echo 'panic: oh'; exit 2",
            r#"netplugin failed but error parsing its diagnostic message "panic: oh": expected value at line 1 column 1"#,
        ),
        (
            "echo '[]'; exit 2",
            r#"netplugin failed but error parsing its diagnostic message "[]": expected an object"#,
        ),
    ] {
        let error = add_error(script);
        assert_eq!((error.code, error.msg.as_str()), (Code::Internal, msg));
        assert!(error.details.ends_with("/bin/pool"), "{}", error.details);
    }
}

#[test]
fn a_success_without_a_valid_result_has_code_6() {
    for (script, msg) in [
        (
            "exit 0",
            r#"plugin "pool" did not return a valid result: it printed nothing"#,
        ),
        (
            "echo",
            r#"plugin "pool" did not return a valid result: it printed nothing"#,
        ),
        (
            "echo hello",
            r#"plugin "pool" did not return a valid result: it printed "hello": expected value at line 1 column 1"#,
        ),
        (
            r#"echo '{"cniVersion": "3.0.0"}'"#,
            r#"plugin "pool" did not return a valid result: unsupported CNI result version "3.0.0""#,
        ),
        (
            r#"echo '{"ips": [{"address": "10.0.0.9"}]}'"#,
            r#"plugin "pool" did not return a valid result: invalid value "10.0.0.9" for key "ips[0].address": invalid CIDR address: 10.0.0.9"#,
        ),
    ] {
        let error = add_error(script);
        assert_eq!((error.code, error.msg.as_str()), (Code::Decode, msg));
    }
    // libcni accepts `null` as an empty result. Other commands have no result, and their output is
    // ignored.
    let plugins = PluginDir::new();
    plugins.create("pool", "echo null");
    assert_eq!(
        add(&call(&plugins, Command::Add), "pool"),
        Ok(AddResult::default())
    );
    plugins.create("pool", "echo rubbish");
    assert_eq!(
        run(&call(&plugins, Command::Del), "pool", Command::Del),
        Ok(())
    );
}

#[test]
fn the_executable_is_searched_in_cni_path() {
    let plugins = PluginDir::new();
    let file = plugins.create("pool", "");
    plugins.file("bin/dir/x", "");
    let mut call = call(&plugins, Command::Add);
    assert_eq!(find(&call, "pool"), Ok(file));
    let dirs = format!("[/nonexistent {}]", plugins.bin().display());
    for (name, msg) in [
        ("", "no plugin name provided".to_owned()),
        ("../pool", "invalid plugin name: ../pool".into()),
        ("/bin/true", "invalid plugin name: /bin/true".into()),
        (
            "absent",
            format!("failed to find plugin \"absent\" in path {dirs}"),
        ),
        (
            "dir",
            format!("failed to find plugin \"dir\" in path {dirs}"),
        ),
    ] {
        assert_eq!(
            find(&call, name).map_err(|e| (e.code, e.msg)),
            Err((Code::InvalidConfig, msg))
        );
    }
    call.path.clear();
    let error = find(&call, "pool").unwrap_err();
    assert_eq!(
        (error.code, error.msg.as_str()),
        (Code::InvalidEnvironment, "no paths provided")
    );
}

#[test]
fn execution_is_retried_while_the_executable_is_being_written() {
    let plugins = PluginDir::new();
    let file = plugins.create("pool", "echo '{}'");
    let writer = OpenOptions::new().append(true).open(&file).unwrap();
    let closer = thread::spawn(move || {
        thread::sleep(Duration::from_millis(50));
        drop(writer);
    });
    assert_eq!(
        add(&call(&plugins, Command::Add), "pool"),
        Ok(AddResult::default())
    );
    closer.join().unwrap();
}

#[test]
fn large_input_and_output_do_not_block() {
    let plugins = PluginDir::new();
    plugins.file(
        "bin/verbose",
        "#!/bin/sh\nhead -c 300000 /dev/zero | tr '\\0' ' '\necho '{}'\ncat >/dev/null\n",
    );
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(
        plugins.bin().join("verbose"),
        PermissionsExt::from_mode(0o755),
    )
    .unwrap();
    let mut call = call(&plugins, Command::Add);
    let doc = json!({"name": "net", "cniVersion": "1.0.0", "padding": "x".repeat(300_000)});
    call.conf = NetConf::new(doc, Version::ALL, Command::Add).unwrap();
    assert_eq!(add(&call, "verbose"), Ok(AddResult::default()));
    // A plugin that does not read its configuration does not cause an error.
    plugins.file("bin/no-stdin", "#!/bin/sh\necho '{}'\n");
    std::fs::set_permissions(
        plugins.bin().join("no-stdin"),
        PermissionsExt::from_mode(0o755),
    )
    .unwrap();
    assert_eq!(add(&call, "no-stdin"), Ok(AddResult::default()));
}
