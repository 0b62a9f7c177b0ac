//! Answers that are long, truncated, in several packets, or for another name than the client meant.
use std::net::{IpAddr, TcpStream};

use anyhow::{Context, ensure};
use lab::Result;
use lab::inspect::sh;
use lab::probe::dns::{self, addresses, query, read_framed, write_framed};
use lab::probe::exchange;

use super::site::{PORT, Site, accept};
use crate::dns::SERVER;
use crate::fixture;
use crate::refusal::expect_refused;

/// Each of these names in `cdn.test` has 100 addresses of its own.
const LONG: [&str; 3] = ["0-0.many", "fragments", "segments"];
/// CoreDNS's plugin `autopath` answers a name with a domain of the search list by an alias. The
/// lab's CoreDNS lacks that plugin.
const SEARCHED: &str = "path.cdn.test.default.svc.cluster.local.";

pub fn every_form_of_answer_allows_its_addresses() -> Result {
    fixture::consume(|cluster| {
        let rules = [
            accept(&["*.git.test", "0-0.Mixed.CDN.test", "0-0._a.cdn.test"]),
            accept(&["0-0.path.cdn.test", "0-0.chain.cdn.test"]),
            accept(&["*.many.cdn.test", "fragments.cdn.test", "segments.cdn.test"]),
        ];
        let site = Site::start(cluster, &rules, &zones())?;
        let (pod, server) = (&site.pods[0], SERVER.parse::<IpAddr>()?);
        for pod in &site.pods {
            for domain in [
                SEARCHED,
                "mIXED.cdn.test.",
                "_a.cdn.test.",
                "many.cdn.test.",
            ] {
                site.connect(pod, 1, domain, 1)?;
            }
            site.connect(pod, 1, "unlisted.cdn.test.", 0)?;
        }
        // Debian 12's musl does not repeat a query with TCP.
        for pod in [pod, &site.pods[2]] {
            site.connect(pod, 1, "chain.cdn.test.", 1)?;
        }

        for question in ["+bufsize=4096 +ignore fragments", "+tcp segments"] {
            let output = sh(
                &pod.space,
                &format!("dig +short +time=20 @{SERVER} {question}.cdn.test"),
            )?;
            ensure!(output.lines().count() == 100, "{question}: {output}");
            for address in output.lines() {
                exchange(&pod.space, (address.parse::<IpAddr>()?, PORT).into(), b"x")
                    .context(question)?;
            }
        }

        let connect = || pod.space.run(|| TcpStream::connect((server, dns::PORT)));
        let reused = connect()?;
        for number in 0..=250 {
            for (network, connection) in [(1, &reused), (2, &connect()?)] {
                expect_refused(&pod.space, ([198, 18, network, number], PORT).into())?;
                write_framed(
                    connection,
                    &query(&format!("{network}-{number}.18.git.test"))?,
                )?;
                let found = addresses(&read_framed(connection)?)?;
                exchange(&pod.space, (found[0], PORT).into(), b"x")?;
            }
        }
        Ok(())
    })
}

/// The part of the Corefile for `cdn.test`.
fn zones() -> String {
    let alias = |name: &str, target: &str| zone(name, &[format!("CNAME {target}.cdn.test.")]);
    let mut zones = vec![alias(&format!("0-0.{SEARCHED}"), "0-0.path")];
    for (name, host) in ["path", "mixed", "_a", "unlisted"].iter().zip(1..) {
        zones.push(zone(
            &format!("0-0.{name}.cdn.test"),
            &[format!("A 198.19.1.{host}")],
        ));
    }
    for (name, network) in LONG.iter().zip(2..) {
        let records: Vec<_> = (1..=100)
            .map(|host| format!("A 198.19.{network}.{host}"))
            .collect();
        zones.push(zone(&format!("{name}.cdn.test"), &records));
    }
    // These aliases cannot be compressed, and exceed the 1,232 bytes that Go accepts with UDP.
    let mut name = "0-0.chain.cdn.test".to_owned();
    for letter in 'a'..='g' {
        let label = letter.to_string().repeat(63);
        let target = format!("{label}.{label}.{label}");
        zones.push(alias(&name, &target));
        name = format!("{target}.cdn.test");
    }
    zones.push(zone(&name, &["A 198.19.1.100".to_owned()]));
    zones.concat()
}

/// CoreDNS appends the records of an alias.
fn zone(name: &str, records: &[String]) -> String {
    let answer = |record| format!("answer \"{name} 5 IN {record}\"");
    let answers: Vec<_> = records.iter().map(answer).collect();
    format!(
        "{name} {{\ntemplate IN A {{\n{}\n}}\ntemplate IN AAAA\n}}\n",
        answers.join("\n")
    )
}
