//! The commands that a run sends to a host.

use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result};
use itertools::Itertools;
use serde::Deserialize;

use crate::facts::MembershipState;
use crate::shell::{Shell, quote};
use crate::{Binaries, Destination, Facts, Options, report};

/// Not in /tmp or /home, which are often mounted with noexec.
const UPLOADS: &str = "/usr/local/.heddle-upload";
const LOCK: &str = "/run/heddle-provision.lock";
/// Long enough for the last command of an interrupted run to finish.
const LOCK_TIMEOUT: Duration = Duration::from_secs(180);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const INSTALLED: [&str; 2] = ["/usr/local/bin/heddle", "/usr/bin/heddle"];
const TOKEN_PREFIX: &str = "heddle1_";
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A host with an open root shell.
#[derive(Debug)]
pub struct Host<'a> {
    shell: Shell,
    options: &'a Options,
    pub binaries: &'a Binaries,
    /// The path of the `heddle` that runs the commands.
    heddle: String,
}

impl<'a> Host<'a> {
    /// Connects, selects the first binaries that suit the host, and becomes root.
    pub fn connect(
        destination: &Destination,
        available: &'a [Binaries],
        options: &'a Options,
    ) -> Result<Self> {
        let mut shell = Shell::connect(destination)?;
        let system = shell.check("uname -sm")?;
        let system = system.trim();
        let suits =
            |binaries: &&Binaries| system == format!("Linux {}", binaries.heddle.architecture);
        let binaries = available.iter().find(suits).ok_or_else(|| {
            Failure::new(format!(
                "there are no binaries for {system}: pass their directory with --binaries"
            ))
        })?;
        shell.become_root().map_err(|cause| {
            Failure::new(format!(
                "{cause}: connect as root@HOST, or as a user who may run `sudo sh`"
            ))
        })?;
        shell.check(&format!("export PATH=\"{PATH}:$PATH\"; cd /"))?;
        Ok(Self {
            shell,
            options,
            binaries,
            heddle: format!("{UPLOADS}/heddle"),
        })
    }

    pub fn name(&self) -> &Destination {
        &self.shell.destination
    }

    /// Locks the host until the shell exits, at which point the uploads are removed too.
    ///
    /// The lock file names the run and destination, which lets us detect two aliases for one host.
    /// The boot ID wouldn't work for that, because LXC containers share it, just as clones share
    /// the machine ID.
    pub fn lock(&mut self, run: &str) -> Result<()> {
        // The previous holder deletes the file, so the lock counts only if the file is still there.
        let attempt = format!(
            "umask 077; exec 9>>{LOCK}; umask 022; flock -n 9 && [ {LOCK} -ef /proc/$$/fd/9 ]"
        );
        let deadline = Instant::now() + LOCK_TIMEOUT;
        for number in 0.. {
            let reply = self.shell.run(&attempt)?;
            if reply.code != 1 {
                reply.into_text(self.name())?;
                break;
            }
            let holder = self.shell.run(&format!("cat {LOCK}"))?.text;
            let (holder_run, process, alias): (&str, &str, &str) =
                holder.split_whitespace().next_tuple().unwrap_or_default();
            if holder_run == run {
                let cause = format!("it is the same host as {alias}: list it only once");
                return Err(Failure::new(cause));
            }
            if Instant::now() >= deadline {
                return Err(Failure::new(format!(
                    "another `heddle provision` is working on it: wait for that run or, if it has lost its connection, end the process {process} on the host"
                )));
            }
            if number == 0 {
                report(self.name(), "waiting for another run to finish");
            }
            thread::sleep(POLL_INTERVAL);
        }
        let name = quote(&self.name().to_string());
        // A shell that was killed leaves its uploads behind.
        let command = format!(
            "trap 'rm -rf {UPLOADS} {LOCK}' EXIT; trap exit HUP INT PIPE TERM
            echo {run} $$ {name} >{LOCK} && rm -rf {UPLOADS}"
        );
        self.shell.check(&command).map(drop)
    }

    /// Gathers the facts using the desired binaries, uploading them unless they are installed.
    pub fn inspect(&mut self) -> Result<Facts> {
        let Binaries { heddle, plugins } = self.binaries;
        for path in INSTALLED {
            if self.has_file(path, &heddle.sha256)? {
                self.heddle = path.to_owned();
                let facts = self.facts()?;
                let installed = facts.installed.as_ref().filter(|files| files.path == path);
                if installed.and_then(|files| files.plugins_sha256.as_ref())
                    == Some(&plugins.sha256)
                {
                    return Ok(facts);
                }
            }
        }
        self.upload()?;
        let facts = self.facts()?;
        if let Some(package) = facts.package() {
            self.heddle.clone_from(&package.path);
        }
        Ok(facts)
    }

    fn upload(&mut self) -> Result<()> {
        report(self.name(), "uploading the binaries");
        self.shell.check(&format!("mkdir -m 700 {UPLOADS}"))?;
        let Binaries { heddle, plugins } = self.binaries;
        for (name, binary) in [("heddle", heddle), ("heddle-cni", plugins)] {
            let path = format!("{UPLOADS}/{name}");
            self.shell.write_file(&path, &binary.bytes)?;
            if !self.has_file(&path, &binary.sha256)? {
                return Err(Failure::new(format!(
                    "sha256sum does not confirm the upload of {name}: check that it is installed, and run the command again"
                )));
            }
            self.shell.check(&format!("chmod 755 {path}"))?;
        }
        self.heddle = format!("{UPLOADS}/heddle");
        Ok(())
    }

    fn has_file(&mut self, path: &str, sha256: &str) -> Result<bool> {
        let reply = self.shell.run(&format!("sha256sum {path}"))?;
        Ok(reply.text.starts_with(sha256))
    }

    pub fn facts(&mut self) -> Result<Facts> {
        let words = ["facts", "--json"];
        let facts = self.read_facts(&self.command(&words))?;
        // A member keeps its uplink.
        if self.options.underlay.is_none() || facts.standing() == Some(MembershipState::Member) {
            return Ok(facts);
        }
        self.read_facts(&self.command_with_underlay(&words))
    }

    fn read_facts(&mut self, command: &str) -> Result<Facts> {
        let output = self.shell.check(command)?;
        // Warnings may surround the JSON.
        let lines = output.lines();
        let json = lines.skip_while(|line| *line != "{").join("\n");
        Facts::deserialize(&mut serde_json::Deserializer::from_str(&json))
            .map_err(|error| Failure::new(format!("its facts are malformed: {error}")))
    }

    pub fn check_configuration(&mut self) -> Result<()> {
        let command = self.command(&["config", "check"]) + " >/dev/null";
        self.shell.check(&command).map(drop)
    }

    /// Returns the one of a peer's `other` addresses that answers a ping, unless its `first` does.
    /// Finds none if this host has no `ping`, or a firewall drops them all.
    pub fn find_detour(
        &mut self,
        first: Option<IpAddr>,
        other: &[IpAddr],
    ) -> Result<Option<IpAddr>> {
        if other.is_empty() {
            return Ok(None);
        }
        // A neighbour may ignore pings. If it is not the peer after all, `heddle join` notices.
        if let Some(first) = first
            && self.is_neighbour(first)?
        {
            return Ok(None);
        }
        for &address in first.iter().chain(other) {
            if self.reaches(address)? {
                return Ok((Some(address) != first).then_some(address));
            }
        }
        Ok(None)
    }

    fn is_neighbour(&mut self, address: IpAddr) -> Result<bool> {
        let reply = self
            .shell
            .run(&format!("ip -o route get {address} | grep -qv ' via '"))?;
        Ok(reply.code == 0)
    }

    fn reaches(&mut self, address: IpAddr) -> Result<bool> {
        let reply = self.shell.run(&format!("ping -c 1 -w 3 {address}"))?;
        Ok(reply.code == 0)
    }

    /// The previous release rejects `trusted_networks`, so only `heddle upgrade` can store it.
    pub fn upgrade(&mut self, sets_networks: bool) -> Result<()> {
        let mut words = vec!["upgrade".to_owned(), self.wait_option()];
        if sets_networks {
            words.extend(self.trust_options());
        }
        self.run_and_report(&self.command(&words))
    }

    pub fn init(&mut self) -> Result<()> {
        let mut words = vec!["init".to_owned(), "--no-token".into(), self.wait_option()];
        if self.options.encrypt {
            words.push("--encrypt".into());
        }
        words.extend(
            self.options
                .cidrs
                .iter()
                .map(|cidr| format!("--cidr={cidr}")),
        );
        if let Some(address) = &self.options.public_address {
            words.push(format!("--public-address={address}"));
        }
        words.extend(self.trust_options());
        let command = self.command_with_underlay(&words);
        self.run_and_report(&command)
    }

    pub fn create_token(&mut self) -> Result<String> {
        let command = self.command(&["token", "create", "--ttl=10m", "--uses=1"]);
        let output = self.shell.check(&command)?;
        let token = output.lines().find(|line| line.starts_with(TOKEN_PREFIX));
        let token = token.ok_or_else(|| Failure::new("`heddle token create` printed no token"))?;
        Ok(token.to_owned())
    }

    pub fn join(&mut self, token: &str) -> Result<()> {
        let mut words = vec!["join".to_owned(), self.wait_option(), "-".into()];
        words.extend(self.trust_options());
        let join = self.command_with_underlay(&words);
        // `echo` is a shell builtin, so the token doesn't show up in any process's arguments.
        self.run_and_report(&format!("echo {} | {join}", quote(token)))
    }

    /// Shows all nodes with their versions, so that the operator notices one that was not listed.
    /// The exit code is ignored, because an unlisted node may be switched off.
    pub fn show_cluster(&mut self) -> Result<()> {
        let reply = self.shell.run(&self.command(&["cluster", "status"]))?;
        report(self.name(), &reply.text);
        Ok(())
    }

    fn run_and_report(&mut self, command: &str) -> Result<()> {
        let output = self.shell.check(command)?;
        report(self.name(), &output);
        Ok(())
    }

    fn wait_option(&self) -> String {
        format!("--wait={}", self.options.wait)
    }

    fn trust_options(&self) -> impl Iterator<Item = String> {
        let networks = self.options.trusted_networks.iter().flatten();
        networks.map(|network| format!("--trusted-network={network}"))
    }

    fn command(&self, words: &[impl AsRef<str>]) -> String {
        let words = words.iter().map(|word| quote(word.as_ref())).join(" ");
        format!("{} {words}", quote(&self.heddle))
    }

    fn command_with_underlay(&self, words: &[impl AsRef<str>]) -> String {
        let command = self.command(words);
        match &self.options.underlay {
            Some(uplink) => format!("{command} --underlay={}", quote(uplink)),
            None => command,
        }
    }
}
