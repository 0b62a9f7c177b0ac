use std::os::unix::fs::PermissionsExt;
use std::time::Instant;
use std::{fs, thread};

use tempfile::TempDir;

use super::*;

/// Starts a local shell in place of ssh, after running the script `login`. `programs` holds the
/// names and scripts of fake programs, which come first in the shell's `PATH`. Unless `programs`
/// includes `id`, the user appears to be root.
#[allow(clippy::disallowed_methods, reason = "the shell is under test")]
fn shell_with(login: &str, programs: &[(&str, &str)], patience: Duration) -> Result<Shell> {
    let directory = TempDir::new().unwrap();
    for (name, script) in [("id", "echo 0")].iter().chain(programs) {
        let path = directory.path().join(name);
        // Write the script from a child process. If another thread forked while we had the file
        // open, executing it could fail with `ETXTBSY`.
        let write = format!("printf '#!/bin/sh\\n%s\\n' {} >$0", quote(script));
        Command::new("sh")
            .args(["-c", &write])
            .arg(&path)
            .status()
            .unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut command = Command::new("sh");
    let path = directory.path().display();
    command.args(["-c", &format!("PATH={path}:$PATH; {login}; exec sh")]);
    let marker = random_word()?;
    Shell::start(
        &mut command,
        &"host".parse().unwrap(),
        marker,
        LOGIN,
        patience,
    )
}

fn shell_after(login: &str) -> Result<Shell> {
    shell_with(login, &[], PATIENCE)
}

#[test]
fn values_and_files_arrive_unchanged_after_a_login_script_that_prints() {
    let mut shell = shell_after("printf 'no line feed'; echo error >&2").unwrap();
    let value = "it's $(false) `false` \\ \"*\"\n; exit }";
    let printed = shell.check(&format!("printf %s {}", quote(value)));
    assert_eq!(printed.unwrap(), value);
    assert_eq!(shell.run("cat; (exit 7)").unwrap().code, 7);

    let file = tempfile::NamedTempFile::new().unwrap();
    let size = (PIECES_IN_FLIGHT + 3) * PIECE_BYTES + 1;
    let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(size).collect();
    let path = file.path().to_str().unwrap();
    let mut arrived = 0;
    shell
        .append(path, &bytes, &mut |size| arrived += size)
        .unwrap();
    assert!(fs::read(path).unwrap() == bytes && arrived == size);
    assert_eq!(shell.check("echo next").unwrap(), "next\n");
}

#[test]
fn file_that_cannot_be_written_is_not_executed() {
    let directory = TempDir::new().unwrap();
    let witness = directory.path().join("executed");
    let file = format!("\n: >{}\n", witness.display()).repeat(20_000);
    for path in ["/dev/full", "/dev/null/file"] {
        let mut shell = shell_after(":").unwrap();
        assert!(shell.append(path, file.as_bytes(), &mut drop).is_err());
    }
    assert!(!witness.exists());
}

#[test]
fn shell_exits_without_contact_but_not_during_a_command() {
    let directory = TempDir::new().unwrap();
    let witness = directory.path().join("exited");
    // This timeout is shorter than the heartbeat interval, so the shell exits once it is idle.
    let mut shell = shell_with(":", &[], Duration::from_secs(2)).unwrap();
    let command = format!("trap ': >{}' EXIT; sleep 2.5", witness.display());
    shell.check(&command).unwrap();
    let deadline = Instant::now() + PATIENCE;
    while !witness.exists() && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(50));
    }
    let failure = shell.run(":").unwrap_err().to_string();
    assert_eq!(failure, "the host gave up after 2 s without contact");
}

#[test]
fn command_that_hangs_ends_the_connection() {
    let mut shell = shell_after(":").unwrap();
    let wait = Wait::new("sleep", Duration::from_millis(1));
    let failure = shell.run_with("sleep 4", wait).unwrap_err().to_string();
    assert!(
        failure.starts_with("gave up waiting for sleep"),
        "{failure}"
    );
    assert!(!shell.is_open());
}

#[test]
fn refusal_that_quotes_the_command_is_reported_whole() {
    let programs = [
        ("id", "echo 1000"),
        ("sudo", r#"shift 3; printf 'may not run %s\n' "$*""#),
    ];
    let failure = shell_with(":", &programs, PATIENCE).unwrap_err();
    assert!(
        failure.to_string().starts_with("may not run sh -c "),
        "{failure}"
    );
}

#[test]
fn failed_login_reports_its_cause() {
    for (login, cause) in [
        ("echo no route >&2; exit 255", "no route"),
        ("echo log in as ubuntu; exit", "log in as ubuntu"),
        ("exit", "the connection was closed"),
        ("exec yes", "the host prints without end"),
    ] {
        assert_eq!(shell_after(login).unwrap_err().to_string(), cause);
    }
}
