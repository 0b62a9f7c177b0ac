//! Validation of the environment variables.

use super::*;

#[test]
fn one_error_lists_all_missing_variables() {
    for (command, set, missing) in [
        ("ADD", &[][..], "CNI_CONTAINERID,CNI_NETNS,CNI_IFNAME"),
        ("CHECK", &[], "CNI_CONTAINERID,CNI_NETNS,CNI_IFNAME"),
        ("DEL", &[], "CNI_CONTAINERID,CNI_IFNAME"),
        ("ADD", &[("CONTAINERID", "a"), ("IFNAME", "b")], "CNI_NETNS"),
        (
            "DEL",
            &[("NETNS", "/x"), ("IFNAME", "")],
            "CNI_CONTAINERID,CNI_IFNAME",
        ),
    ] {
        let mut env = vec![("COMMAND", command)];
        env.extend(set);
        let msg = format!("required env variables [{missing}] missing");
        assert_eq!(error_of(&env, "not even JSON"), (4, msg));
    }
}

#[test]
fn invalid_variables_have_code_4() {
    for command in ["ADD", "DEL", "CHECK"] {
        for (var, value, msg) in [
            ("CONTAINERID", "../etc", "invalid characters in containerID"),
            ("CONTAINERID", "-a", "invalid characters in containerID"),
            ("IFNAME", "sixteen-bytes-ab", "interface name is too long"),
            (
                "IFNAME",
                "a/b",
                "interface name contains / or : or whitespace characters",
            ),
        ] {
            assert_eq!(
                error_of(&with(command, &[(var, value)]), CONF),
                (4, msg.into())
            );
        }
    }
    assert_eq!(
        error_of(&with("add", &[]), CONF),
        (4, "unknown CNI_COMMAND: add".into())
    );
}

#[test]
fn gc_and_status_ignore_container_id_and_ifname() {
    for command in ["GC", "STATUS"] {
        let plugin = TestPlugin::default();
        let stdin = r#"{"cniVersion": "1.1.0", "name": "net", "cni.dev/valid-attachments": []}"#;
        let env = with(command, &[("CONTAINERID", "../bad"), ("IFNAME", "a/b")]);
        assert_eq!(plugin.serve(&env, stdin), (true, Value::Null));
        let call = plugin.only_call();
        assert_eq!((call.attachment, call.netns), (Attachment::default(), None));
    }
}

#[test]
fn the_netns_of_the_plugin_itself_is_rejected() {
    let own = &[("NETNS", "/proc/thread-self/ns/net")][..];
    for command in ["ADD", "DEL"] {
        let msg = "plugin's netns and netns from CNI_NETNS should not be the same";
        assert_eq!(error_of(&with(command, own), CONF), (8, msg.into()));
        for value in ["1", "true", "TRUE"] {
            let env = with(command, &[own[0], ("NETNS_OVERRIDE", value)]);
            assert!(TestPlugin::default().serve(&env, CONF).0);
        }
    }
    assert!(TestPlugin::default().serve(&with("CHECK", own), CONF).0);
}

#[test]
fn version_succeeds_without_other_variables() {
    let all = json!([
        "0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"
    ]);
    for (stdin, version) in [
        ("", "1.1.0"),
        ("garbage", "1.1.0"),
        ("{}", "1.1.0"),
        (r#"{"cniVersion": "0.2.0"}"#, "0.2.0"),
        (r#"{"cniVersion": "9.0.0"}"#, "1.1.0"),
    ] {
        let expected = json!({"cniVersion": version, "supportedVersions": all});
        assert_eq!(
            TestPlugin::default().serve(&[("COMMAND", "VERSION")], stdin),
            (true, expected)
        );
    }
}

#[test]
fn usage_information_is_printed_without_a_command() {
    for env in [&[][..], &[("COMMAND", "")]] {
        let reply = serve(&TestPlugin::default(), &environment(env), b"");
        assert_eq!(
            reply.stderr,
            "CNI test plugin v1.10.0+heddle\nCNI protocol versions supported: 0.1.0, 0.2.0, 0.3.0, 0.3.1, 0.4.0, 1.0.0, 1.1.0\n"
        );
        assert!(reply.success && reply.stdout.is_empty());
    }
}
