use itertools::Itertools;

use super::*;

const PREVIOUS: &str = "0.7.0";

/// Builds a host's facts by applying each word of `traits` in order. Initially, heddle.service runs
/// the previous release, and the node is ready and reaches the only other member, n2.
fn host(traits: &str) -> Facts {
    let mut facts = Facts {
        installed: Some(Installed {
            version: Some(PREVIOUS.into()),
            ..Installed::default()
        }),
        plugins_version: Some(PREVIOUS.into()),
        daemon: Some(Daemon {
            is_this_binary: false,
            is_run_by_unit: true,
            version: PREVIOUS.into(),
            baseline: reaching("n2"),
            members: Some(names("n2")),
        }),
        is_unit_started: true,
        ..Facts::default()
    };
    for word in traits.split_whitespace() {
        apply(&mut facts, word);
    }
    facts
}

fn apply(facts: &mut Facts, word: &str) {
    fn some<T>(part: &mut Option<T>) -> &mut T {
        part.as_mut().unwrap()
    }
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    match name {
        "force" => {}
        "new-binary" => {
            some(&mut facts.installed).is_this_binary = true;
            some(&mut facts.installed).version = Some(VERSION.into());
        }
        "new-plugins" => {
            some(&mut facts.installed).has_new_plugins = true;
            facts.plugins_version = Some(VERSION.into());
        }
        "new-daemon" => {
            some(&mut facts.daemon).is_this_binary = true;
            some(&mut facts.daemon).version = VERSION.into();
        }
        "upgraded" => {
            for word in ["new-binary", "new-plugins", "new-daemon"] {
                apply(facts, word);
            }
        }
        "installed" => some(&mut facts.installed).version = Some(value.into()),
        "plugins" => facts.plugins_version = Some(value.into()),
        "running" => some(&mut facts.daemon).version = value.into(),
        "damaged" => some(&mut facts.installed).version = None,
        "uninstalled" => facts.installed = None,
        "outside-unit" => some(&mut facts.unfinished).baseline.is_outside_unit = true,
        "package" => facts.has_package = true,
        "containers" => facts.has_containers = true,
        "crashing" => facts.daemon = None,
        "stopped" => {
            facts.daemon = None;
            facts.is_unit_started = false;
        }
        "unmanaged" => some(&mut facts.daemon).is_run_by_unit = false,
        "reaches" => some(&mut facts.daemon).baseline = reaching(value),
        "members" => some(&mut facts.daemon).members = Some(names(value)),
        "unready" => {
            some(&mut facts.daemon).baseline = Baseline::default();
            some(&mut facts.daemon).members = None;
        }
        "saved" => {
            facts.unfinished = Some(Unfinished {
                baseline: reaching(value),
                age: Duration::ZERO,
            });
        }
        "long-ago" => some(&mut facts.unfinished).age = 2 * BASELINE_LIFETIME,
        _ => panic!("unknown trait {word}"),
    }
}

fn names(list: &str) -> BTreeSet<String> {
    list.split_terminator(',').map_into().collect()
}

fn reaching(peers: &str) -> Baseline {
    Baseline {
        ready: true,
        peers: names(peers),
        is_outside_unit: false,
    }
}

/// Plans an upgrade for a host with these `traits`, and formats the plan or the refusal as text.
fn planned(traits: &str) -> Result<String, String> {
    let plan = plan(&host(traits), traits.contains("force"));
    let Plan::Install(installation) = plan.map_err(|refusal| refusal.to_string())? else {
        return Ok("unchanged".into());
    };
    let (step, baseline) = match installation.daemon {
        DaemonStep::LeaveStopped => ("leave stopped", Baseline::default()),
        DaemonStep::LeaveRunning => ("leave running", Baseline::default()),
        DaemonStep::Verify(baseline) => ("verify", baseline),
        DaemonStep::Restart(baseline) => ("restart", baseline),
        DaemonStep::Revive(baseline) => ("revive", baseline),
        DaemonStep::AskForRestart(baseline) => ("ask", baseline),
    };
    let mut words = Vec::new();
    if installation.checks_configuration {
        words.push("check,");
    }
    words.push(step);
    if baseline.ready {
        words.push("ready");
    }
    words.extend(baseline.peers.iter().map(String::as_str));
    Ok(words.join(" "))
}

fn assert_plans(table: &[(&str, &str)]) {
    for &(traits, expected) in table {
        assert_eq!(planned(traits).as_deref(), Ok(expected), "{traits}");
    }
}

#[test]
fn only_what_differs_from_the_wanted_state_is_changed() {
    assert_plans(&[
        ("", "check, restart ready n2"),
        ("containers", "check, restart ready n2"),
        ("new-binary", "check, restart ready n2"),
        ("damaged", "check, restart ready n2"),
        ("force installed=99.0.0", "check, restart ready n2"),
        ("unready", "check, restart"),
        ("unmanaged", "check, ask ready n2"),
        ("crashing", "check, revive"),
        ("stopped", "check, leave stopped"),
        ("new-daemon", "check, leave running"),
        ("new-binary new-daemon", "leave running"),
        ("upgraded", "unchanged"),
        ("new-daemon uninstalled package", "unchanged"),
    ]);
}

#[test]
fn repeated_upgrade_still_requires_the_lost_peers() {
    assert_plans(&[
        ("saved=n3 members=n2,n3", "check, restart ready n2 n3"),
        ("saved=n2 upgraded reaches=", "verify ready n2"),
        ("saved=n2 long-ago upgraded reaches=", "verify ready n2"),
        ("saved=n2 upgraded unready", "verify ready n2"),
        ("saved=n2 upgraded crashing", "check, revive ready n2"),
        // A newer version lost the peer n2, and the operator is downgrading from that version.
        (
            "saved=n2 force running=99.0.0 reaches=",
            "check, restart ready n2",
        ),
    ]);
}

#[test]
fn baseline_records_a_daemon_outside_the_unit() {
    for (traits, expected) in [("unmanaged", true), ("saved=n2 outside-unit", false)] {
        let step = daemon_step(&host(traits), &Installed::default());
        let (DaemonStep::Restart(baseline) | DaemonStep::AskForRestart(baseline)) = step else {
            panic!("{traits}: {step:?}");
        };
        assert_eq!(baseline.is_outside_unit, expected, "{traits}");
    }
}

#[test]
fn unfinished_upgrade_does_not_start_a_stopped_daemon() {
    assert_plans(&[
        ("saved=n2 stopped", "check, leave stopped"),
        ("saved=n2 upgraded stopped", "check, leave stopped"),
        (
            "saved=n2 outside-unit upgraded stopped",
            "check, ask ready n2",
        ),
    ]);
}

#[test]
fn unfinished_upgrade_does_not_require_peers_that_are_gone() {
    assert_plans(&[
        ("saved=n2,n3", "check, restart ready n2"),
        ("saved=n2,n3 upgraded", "verify ready n2"),
        ("saved=n2 upgraded reaches= members=", "verify ready"),
        // n3 was switched off for good, but never removed.
        ("saved=n3 long-ago members=n2,n3", "check, restart ready n2"),
        ("saved=n3 long-ago crashing", "check, revive"),
    ]);
}

#[test]
fn unsupported_release_is_upgraded_only_without_containers() {
    let version = "0.0.9";
    let refusal = format!(
        "this host has Heddle {version} and running containers: upgrade it to {PREVIOUS} first, or stop its containers"
    );
    for traits in [
        "installed=0.0.9 running=0.0.9 plugins=0.0.9",
        "installed=0.0.9 force",
        "installed=0.0.9 stopped",
        // After `cargo install`, the binary is new, and only the daemon or the plugins are old.
        "new-binary running=0.0.9",
        "new-binary plugins=0.0.9 stopped",
    ] {
        assert!(planned(traits).is_ok(), "{traits}");
        let planned = planned(&format!("{traits} containers"));
        assert_eq!(planned.as_ref(), Err(&refusal), "{traits}");
    }
    // A packaged host gets the same refusal, because installing the new package under running
    // containers would be just as harmful.
    let packaged = planned("uninstalled package running=0.0.9 containers");
    assert_eq!(packaged, Err(refusal));
}

#[test]
fn unsuitable_hosts_are_refused_with_the_cause() {
    for (traits, expected) in [
        ("uninstalled", "this host has no daemon that"),
        ("uninstalled package", "Heddle was installed from a package"),
        ("installed=99.0.0", "this host has Heddle 99.0.0, which is"),
        ("running=99.0.0", "this host has Heddle 99.0.0, which is"),
    ] {
        let refusal = planned(traits).expect_err(traits);
        assert!(refusal.starts_with(expected), "{traits}: {refusal}");
    }
}
