//! The label `heddle.dev/healthy-name`, and the draining of a container by its name.

use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::docker::{IMAGE, Release};
use lab::inspect::sh;
use lab::{Result, wait};
use nix::sys::signal::Signal;

use super::site::{HEDDLE, Resolver, Site};

const LABEL: &str = "--label heddle.dev/healthy-name";
/// The check passes while the file `/run/health/up` of the host exists.
const CHECK: &str = "--volume /run/health:/health --health-cmd </health/up --health-interval 200ms --health-retries 1";

pub fn current_docker_name_follows_health() -> Result {
    follows_health(Release::Current)?.name_is_right_after_restarts()
}

/// Without the restarts: after a live restore, Docker 20.10 keeps reporting the former health.
pub fn debian_docker_name_follows_health() -> Result {
    follows_health(Release::Debians).map(drop)
}

fn follows_health(release: Release) -> Result<Site> {
    let site = Site::new(release, Resolver::Remote)?;
    site.container_without_ipv6_is_drained()?;
    site.label_without_a_check_or_a_valid_name()?;
    site.name_follows_the_check()?;
    Ok(site)
}

impl Site {
    /// Its two networks lack IPv6, but it has a lease of that family in each.
    fn container_without_ipv6_is_drained(&self) -> Result {
        for words in [
            "network create -d heddle --ipam-driver heddle front",
            "network create -d heddle --ipam-driver heddle back",
            &format!("run -d --name old --network front {LABEL}=live {IMAGE} sleep 600"),
        ] {
            self.docker.run(words)?;
        }
        self.expect_pods(&["old"])?;
        self.docker.run("network connect back old")?;
        let expect_records = |state: &str| {
            wait::until(wait::TIMEOUT, state, || {
                let names = self.heddle("names")?;
                let records: Vec<_> = names.lines().filter(|it| it.starts_with("live")).collect();
                let is_expected =
                    |record: &&str| record.contains("alias") && record.ends_with(state);
                ensure!(
                    records.len() == 2 && records.iter().all(is_expected),
                    "{names}"
                );
                Ok(())
            })
        };
        expect_records("active")?;
        self.heddle("names remove live old")?;
        expect_records("removed")?;
        let restored = self.docker.command(HEDDLE, "names add live old").output()?;
        assert_eq!(restored.stderr, "");
        expect_records("active")?;

        self.heddle("names add extra old")?;
        self.no_command_shows_an_ipv6_lease()?;
        self.heddle("names remove extra old")?;
        self.docker.run("rm -f old").map(drop)
    }

    fn no_command_shows_an_ipv6_lease(&self) -> Result {
        let files = sh(self.local().node.space(), "ls /var/lib/cni/networks/heddle")?;
        let is_ipv6 = |file: &&str| file.parse().is_ok_and(|it: IpAddr| it.is_ipv6());
        let leases: Vec<&str> = files.lines().filter(is_ipv6).collect();
        assert_eq!(leases.len(), 2, "{files}");
        let pods = self.pods()?;
        let id = pods[0]["container"].as_str().context("container id")?;
        for words in [
            "pods --json",
            "names --json",
            "networks --json",
            "status --json",
            "doctor --verbose",
            "events",
            "trace old remote",
            "trace remote old",
            &format!("trace {id} remote"),
        ] {
            let output = self.docker.command(HEDDLE, words).output()?;
            for lease in &leases {
                assert!(
                    !format!("{output:?}").contains(lease),
                    "{words}: {output:?}"
                );
            }
        }
        Ok(())
    }

    fn label_without_a_check_or_a_valid_name(&self) -> Result {
        self.start(&format!("--name plain {LABEL}=always"))?;
        self.start(&format!("--name wrong {LABEL}=a..b"))?;
        self.start(&format!("--name same {LABEL}=same"))?;
        self.expect_pods(&["plain", "same", "wrong"])?;
        self.wait_for_name("always", &self.addresses_of("plain")?)?;
        for (container, reason) in [
            ("wrong", r#""a..b" is ignored: it is not a valid DNS name"#),
            ("same", r#""same" is ignored: the container has that name"#),
        ] {
            self.docker.wait_for_log(reason)?;
            self.wait_for_name(container, &self.addresses_of(container)?)?;
        }
        self.docker.run("rm -f plain wrong same").map(drop)
    }

    fn name_follows_the_check(&self) -> Result {
        self.start(&format!(
            "--name app --network-alias alias {LABEL}=live {CHECK}"
        ))?;
        self.expect_pods(&["app"])?;
        self.expect_live(false)?;
        for is_healthy in [true, false, true] {
            self.set_health(is_healthy)?;
            self.expect_live(is_healthy)?;
        }
        self.docker.run("pause app")?;
        self.expect_live(false)?;
        self.docker.run("unpause app")?;
        self.expect_live(true)?;
        self.docker.run("stop -t 0 app")?;
        self.set_health(false)?;
        self.docker.run("start app")?;
        self.expect_pods(&["app"])?;
        self.expect_live(false)
    }

    /// The health changes in each direction while each program is stopped.
    fn name_is_right_after_restarts(&mut self) -> Result {
        for is_healthy in [true, false] {
            self.docker.stop_driver(Signal::SIGKILL)?;
            self.set_health(is_healthy)?;
            self.wait_for_health(is_healthy)?;
            self.docker.start_driver(HEDDLE)?;
            self.expect_live(is_healthy)?;
        }
        for is_healthy in [true, false] {
            self.cluster.members[0].stop(true)?;
            self.set_health(is_healthy)?;
            self.wait_for_health(is_healthy)?;
            self.cluster.members[0].start()?;
            self.cluster.ready()?;
            self.expect_live(is_healthy)?;
        }
        for is_healthy in [true, false] {
            self.docker.stop()?;
            self.set_health(is_healthy)?;
            self.docker.start(&["--live-restore"])?;
            self.wait_for_health(is_healthy)?;
            self.expect_live(is_healthy)?;
        }
        Ok(())
    }

    fn set_health(&self, is_healthy: bool) -> Result {
        let program = if is_healthy { "touch" } else { "rm" };
        let mut command = self.docker.command(program, "/run/health/up");
        command.ok().map(drop)
    }

    fn wait_for_health(&self, is_healthy: bool) -> Result {
        let expected = if is_healthy { "healthy" } else { "unhealthy" };
        wait::until(wait::TIMEOUT, expected, || {
            let status = self.docker.run("inspect -f {{.State.Health.Status}} app")?;
            ensure!(status == expected, "{status}");
            Ok(())
        })
    }

    /// On the other node, `app` has its permanent names, and `live` only if `is_live`.
    fn expect_live(&self, is_live: bool) -> Result {
        let addresses = self.addresses_of("app")?;
        self.wait_for_name("app", &addresses)?;
        self.wait_for_name("live", if is_live { &addresses } else { &[] })
            .with_context(|| self.docker.logs())?;
        self.wait_for_name("alias", &addresses)
    }
}
