//! `heddle trace` and `heddle flows` about a connection that a policy refuses, with the default
//! keys.
use anyhow::{Context, ensure};
use lab::kubernetes::FakeObjects;
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use serde_json::json;

use super::attempt::Outcome;
use super::cluster_policies::{KIND, cluster_policy, define_kind};
use super::testbed::{Testbed, policy};
use crate::flows::command::{listing, wait_for};
use crate::overlay::observability::on_terminal;

/// Each trace is compared with a real connection.
pub fn trace_names_each_cause_of_a_refusal() -> Result {
    let objects = FakeObjects::default();
    define_kind(&objects);
    let mut testbed = Testbed::with_objects(objects, 24, "")?;
    let (client, near, far) = (
        testbed.add(0, "client", "app=client")?,
        testbed.add(0, "near", "app=server")?,
        testbed.add(1, "far", "app=server")?,
    );
    let _servers = (
        testbed.serve(&near, &[80, 81])?,
        testbed.serve(&far, &[80, 81])?,
    );
    let expect = |testbed: &Testbed, arguments: String, arrives: bool, text: &str| {
        let output = testbed.members[0]
            .heddle(&format!("trace {arguments}"))
            .output()?;
        ensure!(
            output.status.success() == arrives && output.stdout.contains(text),
            "{arguments}: {output:?}"
        );
        Ok(())
    };
    let from = client.addresses[0];
    for (app, kind, direction) in [
        ("client", "Egress", "egress"),
        ("server", "Ingress", "ingress"),
    ] {
        let spec = json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [kind], direction: [{"ports": [{"port": 80}]}]});
        testbed.objects.set("networkpolicies", policy("p", &spec));
        testbed.wait_until_applied()?;
        for server in [&near, &far] {
            for (port, outcome, verb) in [
                (80, Outcome::Connected, "allowed"),
                (81, Outcome::Refused, "refused"),
            ] {
                testbed.expect(&client, server, port, outcome)?;
                for (from, to) in client.addresses.iter().zip(&server.addresses) {
                    expect(
                        &testbed,
                        format!("{from} {to} --port {port}"),
                        port == 80,
                        &format!("{verb} by {direction} default/p"),
                    )?;
                }
            }
            expect(
                &testbed,
                format!("{from} {}", server.addresses[0]),
                false,
                "specify the port with --port",
            )?;
        }
    }
    let (near_address, far_address) = (near.addresses[0], far.addresses[0]);
    expect(
        &testbed,
        format!("node {near_address} --port 81"),
        true,
        "arrives",
    )?;
    expect(
        &testbed,
        format!("node {far_address} --port 81"),
        false,
        "refused by ingress default/p",
    )?;

    let block = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["192.0.2.0/25"]}});
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "policyTypes": ["Egress"], "egress": [{"to": [block, {"podSelector": {}}]}]});
    testbed
        .objects
        .set("networkpolicies", policy("block", &spec));
    testbed.objects.set(
        KIND,
        cluster_policy("Admin", 1, &[("Deny", "server", Some(80))]),
    );
    testbed.wait_until_applied()?;
    testbed.expect(&near, &far, 80, Outcome::TimedOut)?;
    expect(
        &testbed,
        format!("{near_address} {far_address} --port 80"),
        false,
        "refused by ingress ClusterNetworkPolicy",
    )?;
    expect(
        &testbed,
        format!("{near_address} 192.0.2.1 --port 80"),
        false,
        "refused by egress default/block",
    )?;

    testbed.forget(&far);
    let to_far = format!("{from} {far_address} --port 80");
    wait::until(TIMEOUT, "a deleted pod", || {
        expect(
            &testbed,
            to_far.clone(),
            false,
            "Kubernetes has no such pod",
        )
    })?;
    for (stopped, arguments) in [(1, to_far), (0, format!("{from} {near_address} --port 81"))] {
        testbed.members[stopped].stop(false)?;
        expect(
            &testbed,
            arguments,
            false,
            "it is unknown whether the policies allow",
        )?;
    }
    // The probe shows what the stopped daemon cannot tell.
    let to_near = format!("{from} {near_address} --port 80");
    expect(&testbed, to_near, true, "port 80 answers")
}

pub fn refused_client_of_another_node_has_its_name() -> Result {
    const NAME: &str = "storefront-with-a-long-name-5d9c7b6f4-x2x7q";
    let testbed = Testbed::new()?;
    let owner = json!({"kind": "ReplicaSet", "name": "storefront-5d9c7b6f4", "controller": true});
    let metadata = json!({"name": NAME, "namespace": "default", "labels": {"pod-template-hash": "5d9c7b6f4"}, "ownerReferences": [owner]});
    let (client, server) = (
        testbed.start(0, "client", json!({"metadata": metadata, "spec": {}}))?,
        testbed.add(1, "db", "app=db")?,
    );
    testbed
        .objects
        .set("networkpolicies", policy("p", &json!({"podSelector": {}})));
    testbed.wait_until_applied()?;
    let member = &testbed.members[1];
    for member in &testbed.members {
        wait::until(TIMEOUT, "the keys of both nodes", || {
            member.heddle("cluster flows").ok()
        })?;
        assert_eq!(listing(member, "--refused")?.flows, []);
    }
    testbed.expect(&client, &server, 80, Outcome::Refused)?;
    for filter in [
        "deploy/storefront",
        "deployment.apps/default/storefront",
        "pod/db -n other -A",
        "--pod db -n default",
    ] {
        wait_for(
            member,
            &format!("--refused {filter}"),
            &format!("refused default/{NAME} default/db 80/TCP ingress default/p"),
        )
        .context(filter)?;
    }
    for (filter, is_unknown) in [
        ("sts/storefront", true),
        ("-n defautl", true),
        ("--pod dbb", true),
        ("--pod db --port 1", false),
    ] {
        let output = member.heddle(&format!("flows {filter}")).output()?;
        ensure!(
            output.stderr.contains("no pod of the cluster matches") == is_unknown
                && !output.stdout.contains("80/TCP"),
            "{output:?}"
        );
    }
    let table = on_terminal(member, "flows", 80)?;
    ensure!(
        table.contains("…x2x7q") && table.lines().all(|line| line.chars().count() <= 80),
        "{table}"
    );
    ensure!(on_terminal(member, "flows -o wide", 80)?.contains(NAME));
    Ok(())
}
