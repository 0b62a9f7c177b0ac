//! What `dig` and the C libraries get.
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, bail, ensure};
use lab::failure::ensure_fails_with;
use lab::inspect::sh;
use lab::{Result, wait};

use super::testbed::{OUTSIDE, Testbed, WEB, failure, replace_file};

const MISSING: &str = "db.heddle.internal.";

pub fn dig_glibc_and_musl_get_correct_answers() -> Result {
    let mut testbed = Testbed::new()?;
    let many = add_many(&testbed)?;
    // A new node does not know at first whether there are other nodes with other names.
    let client = testbed.client()?;
    wait::until(wait::TIMEOUT, "NXDOMAIN", || {
        ensure!(failure(&client, MISSING) == "NXDomain");
        Ok(())
    })?;
    testbed.member.stop(false)?;
    testbed.member.start()?;
    assert_eq!(failure(&client, MISSING), "NXDomain");
    check_dig(&testbed, &many)?;
    check_libraries(&testbed, &many)
}

/// Gives `many.prod` 200 addresses.
fn add_many(testbed: &Testbed) -> Result<BTreeSet<String>> {
    let IpAddr::V4(gateway) = testbed.gateways[0] else {
        bail!("no IPv4 gateway");
    };
    let addresses = (10..210).map(|host| Ipv4Addr::from(u32::from(gateway) + host).to_string());
    let addresses: BTreeSet<_> = addresses.collect();
    for address in &addresses {
        testbed.request(&format!("PUT /names?name=many.prod&address={address}"))?;
    }
    wait::until(wait::TIMEOUT, "all addresses", || {
        ensure!(first_words(&dig(testbed, 0, "+short many.prod.heddle.internal")?) == addresses);
        Ok(())
    })?;
    Ok(addresses)
}

fn check_dig(testbed: &Testbed, many: &BTreeSet<String>) -> Result {
    let [v4, v6] = [0, 1].map(|family| testbed.web.addresses[family]);
    let outside = OUTSIDE.to_string();
    for (family, arguments, parts) in [
        (
            0,
            "WEB.Heddle.internal".to_owned(),
            &[
                "flags: qr aa rd ra;",
                &format!("WEB.Heddle.internal. 0 IN A {v4}"),
                "udp: 1232",
            ][..],
        ),
        (
            1,
            format!("{WEB} AAAA"),
            &["ANSWER: 1,", &format!("AAAA {v6}")],
        ),
        (
            1,
            format!("+tcp -x {v6}"),
            &["ANSWER: 1,", &format!("PTR {WEB}")],
        ),
        (
            0,
            format!("{}.IN-ADDR.ARPA PTR", reversed(v4)),
            &[&format!("PTR {WEB}")],
        ),
        (
            0,
            "many.prod.heddle.internal AAAA".into(),
            &["NOERROR", "ANSWER: 0,"],
        ),
        (0, "prod.heddle.internal".into(), &["NOERROR", "ANSWER: 0,"]),
        (0, MISSING.into(), &["NXDOMAIN"]),
        (0, "-x 10.32.255.254".into(), &["NXDOMAIN"]),
        (0, format!("+edns=1 +noednsnegotiation {WEB}"), &["BADVERS"]),
        (
            0,
            "+noedns +ignore many.prod.heddle.internal".into(),
            &[" tc ", "ANSWER: 29,"],
        ),
        (
            0,
            "+bufsize=700 +ignore many.prod.heddle.internal".into(),
            &[" tc ", "ANSWER: 40,"],
        ),
        (
            0,
            "+bufsize=700 +tcp many.prod.heddle.internal".into(),
            &["ANSWER: 200,"],
        ),
        (
            0,
            "+tcp Example.test".into(),
            &["Example.test. 0 IN A", &outside],
        ),
    ] {
        let output = dig(testbed, family, &arguments)?;
        let output = output.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            parts.iter().all(|part| output.contains(part)),
            "{arguments}: {output}"
        );
    }
    let [one, other] = [(); 2].map(|()| dig(testbed, 0, "+short many.prod.heddle.internal"));
    let (one, other) = (one?, other?);
    assert!(
        one != other && first_words(&other) == *many,
        "{one}\n{other}"
    );
    Ok(())
}

fn check_libraries(testbed: &Testbed, many: &BTreeSet<String>) -> Result {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/dns/resolve.c");
    testbed.sh(&format!("musl-gcc -static -o /run/resolve {source}"))?;
    // A pod of the lab has the files of its node.
    let text = format!(
        "nameserver {}\nsearch heddle.internal\n",
        testbed.gateways[0]
    );
    replace_file(&testbed.member, "/etc/pod-resolv.conf", &text)?;
    let run = |command: &str| {
        let script = format!(
            "unshare --mount sh -c 'mount --bind /etc/pod-resolv.conf /etc/resolv.conf && {command}'"
        );
        sh(testbed.web.pod.space(), &script)
    };
    let web: BTreeSet<_> = testbed
        .web
        .addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    for (program, not_found) in [
        ("getent ahosts", "exit status: 2"),
        ("/run/resolve", "exit status: 1"),
    ] {
        assert_eq!(
            first_words(&run(&format!("{program} web"))?),
            web,
            "{program}"
        );
        assert!(
            first_words(&run(&format!("{program} example.test."))?).contains(&OUTSIDE.to_string())
        );
        ensure_fails_with(run(&format!("{program} {MISSING}")), not_found)
            .with_context(|| program.to_string())?;
    }
    assert_eq!(
        first_words(&run("getent ahosts many.prod.heddle.internal")?),
        *many
    );
    assert!(
        run(&format!("getent hosts {}", testbed.web.addresses[0]))?.contains("web.heddle.internal")
    );
    // musl returns at most 48 addresses, and before 1.2.4 only those that fit into 512 bytes.
    let some = first_words(&run("/run/resolve many.prod.heddle.internal")?);
    assert!(some.len() >= 29 && some.is_subset(many), "{some:?}");
    Ok(())
}

fn dig(testbed: &Testbed, family: usize, arguments: &str) -> Result<String> {
    let mut command = testbed.web.pod.command("dig");
    command.args([
        "-r",
        "+timeout=30",
        &format!("@{}", testbed.gateways[family]),
    ]);
    command.args(arguments.split(' ')).ok()
}

fn first_words(text: &str) -> BTreeSet<String> {
    text.lines()
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned)
        .collect()
}

fn reversed(address: IpAddr) -> String {
    address
        .to_string()
        .rsplit('.')
        .collect::<Vec<_>>()
        .join(".")
}
