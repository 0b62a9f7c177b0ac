//! Starts the user's `ssh` with the options that a run needs.

use std::collections::HashMap;
use std::process::{Command, Stdio};

use cli_common::output::{Failure, Result};

use crate::Destination;

/// The options for every ssh call. None of them affects users, keys or host keys, so `ssh`
/// authenticates as usual. Like `scp`, we ignore any remote command and port forwardings in the
/// user's configuration. We don't set `ServerAliveInterval`, because it would also limit how long a
/// login can wait for approval.
const OPTIONS: [&str; 4] = [
    "-T",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
    "-oPermitLocalCommand=yes",
];

/// The user's ssh configuration for one destination, as `ssh -G` prints it.
pub struct Ssh<'a> {
    pub destination: &'a Destination,
    settings: HashMap<String, String>,
}

impl<'a> Ssh<'a> {
    pub fn of(destination: &'a Destination) -> Result<Self> {
        let mut ssh = command();
        ssh.args(["-G", "--", &destination.to_string(), "sh"]);
        // Ignore the exit code: if the configuration is invalid, the login fails and reports that.
        let output = ssh.stdin(Stdio::null()).output().map_err(|error| {
            Failure::new(format!(
                "cannot run ssh: {error}: install the OpenSSH client"
            ))
        })?;
        let text = String::from_utf8_lossy(&output.stdout);
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        let settings = pairs.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let ssh = Self {
            destination,
            settings: settings.collect(),
        };
        if ssh.setting("sessiontype").is_some_and(|it| it != "default") {
            return Err(Failure::new(
                "\"SessionType\" in your ssh configuration keeps it from starting a shell: use an alias without that option",
            ));
        }
        Ok(ssh)
    }

    /// Whether the client supports `SSH_ASKPASS_REQUIRE`, which was added in OpenSSH 8.4. `ssh -G`
    /// doesn't show that, so we look for the `SessionType` option instead, which was added in 8.7.
    pub fn can_redirect_questions(&self) -> bool {
        self.setting("sessiontype").is_some()
    }

    /// The destination's `ProxyJump` or `ProxyCommand`, if it has one.
    pub fn proxy(&self) -> Option<&str> {
        self.setting("proxyjump").or(self.setting("proxycommand"))
    }

    /// Builds the ssh command that starts a shell on the host. ssh prints `greeting` once it has
    /// logged in.
    pub fn shell(&self, greeting: &str) -> Command {
        let mut ssh = command();
        ssh.arg(format!("-oLocalCommand=echo {greeting}"));
        // Set no timeout if there is a jump host, because the timeout would also cover the whole
        // login to the jump host.
        if self.proxy().is_none() {
            ssh.arg("-oConnectTimeout=60");
        }
        // The user's login shell may be fish or csh, whose syntax differs, so the remote command is
        // just `sh`.
        ssh.args(["--", &self.destination.to_string(), "sh"]);
        ssh
    }

    fn setting(&self, key: &str) -> Option<&str> {
        self.settings.get(key).map(String::as_str)
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "only the user's ssh knows their aliases, jump hosts, agents and host keys"
)]
fn command() -> Command {
    let mut ssh = Command::new("ssh");
    ssh.args(OPTIONS);
    ssh
}
