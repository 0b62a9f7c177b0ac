//! What ssh asks, and aliases without a shell.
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
    let prompts: Vec<_> = lines.filter(|line| line.contains("password")).collect();
    let is_alone = |line: &&str| line.starts_with("ops@") && line.split(' ').count() <= 3;
    assert!(
        prompts.len() == 4 && prompts.iter().all(is_alone),
        "{output:#?}"
    );
    assert!(!output.stdout.contains("secret"), "{output:#?}");

    // Ctrl-C ends the run, and no other client asks afterwards.
    let command = format!("env --default-signal=INT {command}; sleep 1; stty -a");
    let screen = site.type_into(&command, &["\\003"])?.stdout;
    assert_eq!(screen.matches("password").count(), 1, "{screen}");
    assert!(screen.contains(" echo ") && !screen.contains("-isig"));
    Ok(())
}
