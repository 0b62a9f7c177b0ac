//! Tests how `heddle provision` handles ssh's password and passphrase prompts, and ssh host aliases
//! that provide no shell.
use anyhow::ensure;
use lab::Result;
use lab::systemd::site::{Site, results};

const ALIASES: &str = r#"printf '%s\n' 'Host tunnel' ' HostName host1' ' SessionType none' \
    'Host behind' ' HostName 192.168.3.11' ' ProxyJump host1' 'Host *' ' PubkeyAuthentication no' >.ssh/config"#;

pub fn passwords_are_asked_for_one_at_a_time() -> Result {
    let site = Site::new(3)?;
    for host in &site.hosts {
        host.sh("echo ops:secret | chpasswd")?;
    }
    ensure!(site.run(ALIASES, &[])?.status.success());
    assert!(site.refusal("--init tunnel")?.contains("SessionType"));

    let command = "dist/heddle provision --init --dry-run host1 host2 behind";
    let output = site.type_into(command, &["secret\\n"; 4])?;
    ensure!(output.status.success(), "{output:#?}");
    assert!(results(&output).ends_with(&["would join"; 2]));
    let lines = output.stdout.lines();
    let prompts = lines.filter_map(|line| line.strip_suffix("'s password: "));
    let expected = ["ops@host1", "ops@host2", "ops@host1", "ops@192.168.3.11"];
    assert_eq!(prompts.collect::<Vec<_>>(), expected, "{output:#?}");
    assert!(!output.stdout.contains("secret"), "{output:#?}");

    for host in &site.hosts {
        host.sh("! journalctl --unit ssh | grep 'Failed password'")?;
    }

    // The passphrase is asked for only once, because the agent then holds the key.
    let with_agent =
        "printf 'AddKeysToAgent yes\\n' >.ssh/config; ssh-keygen -qp -N secret -f .ssh/id_ed25519
        ssh-agent dist/heddle provision --init --dry-run host1 host2 host3";
    let output = site.type_into(with_agent, &["secret\\n"])?;
    ensure!(output.status.success(), "{output:#?}");
    Ok(())
}
