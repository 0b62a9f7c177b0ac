//! Tests `heddle provision` when it is killed at a random moment (`HEDDLE_SEED`), and when a
//! machine vanishes during a run.
use anyhow::{Context, ensure};
use lab::systemd::site::Site;
use lab::{Random, Result, wait};

use super::HOSTS;
use crate::systemd::host::TIMEOUT;

const ROUNDS: usize = 10;
/// Kills a run with its ssh clients, $3 seconds after the line that matches $1 for the $2nd time.
const KILL_RUN: &str = r#"
: >progress
setsid dist/heddle provision --init host1 host2 host3 2>progress &
until [ "$(grep -cE "$1" progress)" -ge "$2" ] || ! kill -0 $!; do sleep 0.02; done
sleep "$3"
kill -KILL -$!; wait $!; code=$?; cat progress; exit $code"#;
/// Kills the run's shell on a host, with the command that it is running.
const KILL_SHELL: &str = "read run shell name </run/heddle-provision.lock || exit 0
pkill -KILL --session $(cut -d ' ' -f 6 /proc/$shell/stat)";
/// Each host has one upload, and then one change.
const STEP_BEGINS: &str = ": (uploading the binaries|creating the cluster|joining|upgrading)$";
const STEPS: usize = 6;

/// The rounds alternate between a new cluster and its upgrade. In every third one, the hosts'
/// commands are killed too.
pub fn killed_runs_finish_when_repeated() -> Result {
    let site = Site::new(3)?;
    let mut random = Random::from_environment()?;
    let mut round = 0;
    let mut kills = 0;
    while kills < ROUNDS {
        if round % 2 == 1 {
            site.rebuild()?;
        } else if round > 0 {
            for host in &site.hosts {
                host.sh("heddle uninstall --force")?;
            }
        }
        let step = (1 + random.below(STEPS)).to_string();
        let delay = format!("0.{:03}", random.below(1000));
        let killed = site.run(KILL_RUN, &[STEP_BEGINS, &step, &delay])?;
        // A run that was faster than the delay does not count.
        ensure!(matches!(killed.status.code(), Some(0 | 137)), "{killed:#?}");
        kills += usize::from(!killed.status.success());
        if round % 3 == 2 {
            for host in &site.hosts {
                // The shell may have ended by itself.
                host.command("sh")?.args(["-c", KILL_SHELL]).output()?;
            }
        }
        finish(&site).with_context(|| format!("round {round}, after:\n{}", killed.stdout))?;
        round += 1;
    }
    site.expect_containers_to_connect()
}

fn finish(site: &Site) -> Result {
    let output = site.provision(&format!("--init {HOSTS}"))?;
    ensure!(output.status.success(), "{output:#?}");
    site.expect(HOSTS, &["unchanged"; 3])?;
    // A second cluster or a host that joined twice would show here.
    let nodes = site.hosts[2].sh("heddle cluster status | grep -c '^host'")?;
    ensure!(nodes.trim() == "3", "there are {nodes} nodes");
    Ok(())
}

pub fn locks_end_with_the_workstation_and_never_block_each_other() -> Result {
    let site = Site::new(2)?;
    site.expect("--init host1 host2", &["created", "joined"])?;
    let opposite_orders = "dist/heddle provision host1 host2 & dist/heddle provision host2 host1
        [ $? = 0 ] && wait $!";
    for _ in 0..3 {
        let output = site.run(opposite_orders, &[])?;
        ensure!(output.status.success(), "{output:#?}");
    }

    // Suspend `heddle provision`. Like a sleeping laptop, it keeps its connections open, but the
    // hosts must still release the locks that it holds.
    site.rebuild()?;
    let frozen = ": >progress
        setsid dist/heddle provision --dry-run host1 host2 >/dev/null 2>progress &
        until grep -q uploading progress || ! kill -0 $!; do sleep 0.02; done; kill -STOP -$!";
    ensure!(site.run(frozen, &[])?.status.success());
    site.hosts[0].sh("test -e /run/heddle-provision.lock")?;
    wait::until(TIMEOUT, "the end of the locks", || site.expect_no_uploads())?;
    site.expect("host1 host2", &["upgraded"; 2])
}

pub fn last_host_is_told_how_to_leave() -> Result {
    let mut site = Site::new(2)?;
    site.expect("--init host1 host2", &["created", "joined"])?;
    site.hosts[0].sh("heddle electors set host1")?;
    site.hosts.truncate(1);

    let output = site.provision("host1")?;
    assert!(output.status.success(), "{output:#?}");
    assert!(
        output.stderr.contains("`heddle forget NODE`"),
        "{output:#?}"
    );

    let host = &site.hosts[0];
    let refusal = host.command("heddle")?.arg("uninstall").output()?.stderr;
    assert!(refusal.contains("`heddle uninstall --force`"), "{refusal}");
    host.sh("heddle uninstall --force; ! test -e /usr/local/bin/heddle")?;
    Ok(())
}
