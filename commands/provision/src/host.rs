//! The commands that run on a host.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use cli_common::output::{Failure, Result};
use host_facts::Facts;
use host_facts::differences::Differences;
use host_facts::facts::MembershipState;
use itertools::Itertools;
use serde::de::DeserializeOwned;

use crate::connection::Wait;
use crate::findings::Finding;
use crate::shell::{Reply, Shell, quote};
use crate::terminal::report;
use crate::upload::upload;
use crate::{Binaries, Destination, Options, VERSION};

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Prints the path of the installed `heddle`. Tries the unit's `ExecStart` first, which covers a
/// custom install prefix.
const FIND_INSTALLED: &str = r#"for binary in \
    $(sed -n 's/^ExecStart=\([^ ]*\).*/\1/p' /etc/systemd/system/heddle.service 2>/dev/null) \
    /usr/bin/heddle /usr/local/bin/heddle; do [ -x "$binary" ] && echo "$binary" && break; done"#;
const TOKEN_PREFIX: &str = "heddle1_";
/// The time limit for a command that changes nothing.
const QUERY_LIMIT: Duration = Duration::from_secs(120);
/// The time limit for a command that changes the host, excluding the time allowed by `--wait`.
/// systemd gives a service 90 s to start, and an upgrade that rolls back starts the daemon twice.
const CHANGE_LIMIT: Duration = Duration::from_secs(200);
/// On the host, timeout(1) kills a command that exceeds its time limit. If no reply has arrived
/// this long after the limit, we consider the connection lost.
const LOST_CONNECTION: Duration = Duration::from_secs(20);
/// The exit code of timeout(1) when the command has timed out.
const TIMED_OUT: u8 = 124;

/// A host with an open root shell.
#[derive(Debug)]
pub struct Host<'a> {
    pub shell: Shell,
    options: &'a Options,
    pub binaries: &'a Binaries,
    /// The `PATH` that the shell got from sudo or from root's login, before we extended it.
    login_path: String,
    /// The path of the `heddle` binary with which we run commands on the host.
    heddle: String,
    /// The path of the wanted `heddle` binary: the uploaded one, or the installed one if no upload
    /// was needed.
    wanted: String,
}

/// Whether a `heddle` command only reads, or changes the host.
#[derive(Clone, Copy)]
enum Kind<'a> {
    Query,
    /// The command's output is shown as it arrives. `input` goes to its stdin.
    Change {
        input: &'a str,
    },
}

impl<'a> Host<'a> {
    /// Selects the first entry of `available` that is built for the host's architecture.
    pub fn new(mut shell: Shell, available: &'a [Binaries], options: &'a Options) -> Result<Self> {
        let reply = shell.check(&format!(
            "echo \"$PATH\"; export PATH=\"{PATH}:$PATH\"; cd /; uname -sm; {FIND_INSTALLED}; :"
        ))?;
        let mut lines = reply.lines().map(str::to_owned);
        let mut next_line = || lines.next().unwrap_or_default();
        let (login_path, system, installed) = (next_line(), next_line(), next_line());
        let suits =
            |binaries: &&Binaries| system == format!("Linux {}", binaries.heddle.architecture);
        let binaries = available.iter().find(suits).ok_or_else(|| {
            Failure::new(format!(
                "there are no binaries for {system}: pass their directory with --binaries"
            ))
        })?;
        Ok(Self {
            shell,
            options,
            binaries,
            login_path,
            wanted: installed.clone(),
            heddle: installed,
        })
    }

    pub fn name(&self) -> &Destination {
        self.shell.destination()
    }

    /// Whether `binary` is in root's `PATH`, so that `sudo heddle` finds it.
    pub fn is_in_path(&self, binary: &str) -> bool {
        let directory = Path::new(binary).parent();
        self.login_path
            .split(':')
            .any(|it| Some(Path::new(it)) == directory)
    }

    /// Uploads the wanted binaries unless they are already installed. Returns the host's facts and
    /// the version of the wanted binaries.
    pub fn inspect(&mut self) -> Result<(Facts, String)> {
        let installed = self.facts_of_installed()?;
        if let Some(facts) = installed.clone().filter(|it| self.has_wanted_binaries(it)) {
            let version = facts.version.clone();
            return Ok((self.with_underlay(facts)?, version));
        }
        self.wanted = upload(&mut self.shell, self.binaries)?;
        let output = self.shell.check(&format!("{} --version", self.wanted))?;
        let version = output
            .split_whitespace()
            .nth(1)
            .unwrap_or_default()
            .to_owned();
        // The uploaded binary may be from an older release, which may be unable to read the
        // configuration. In that case, keep the facts from the installed binary.
        if let Some(facts) = installed.filter(|_| version != VERSION || self.options.downgrade) {
            return Ok((facts, version));
        }
        self.heddle.clone_from(&self.wanted);
        let facts = self.facts()?;
        if let Some(package) = facts.package() {
            self.heddle.clone_from(&package.path);
        }
        Ok((facts, version))
    }

    /// The facts according to the installed `heddle`; `None` if there is none, or if it is too old
    /// or too damaged to print them.
    fn facts_of_installed(&mut self) -> Result<Option<Facts>> {
        if self.heddle.is_empty() {
            return Ok(None);
        }
        let reply = self.query(&self.heddle.clone(), &["facts", "--json"])?;
        Ok(parse(&reply.text).ok())
    }

    fn has_wanted_binaries(&self, facts: &Facts) -> bool {
        let Binaries { heddle, plugins } = self.binaries;
        let installed = facts.installed.as_ref();
        installed
            .filter(|it| it.path == self.heddle)
            .is_some_and(|files| {
                let has_content = files.sha256.as_ref() == Some(&heddle.sha256)
                    && files.plugins_sha256.as_ref() == Some(&plugins.sha256);
                has_content
                    || (files.packaged && facts.version == VERSION && !self.options.downgrade)
            })
    }

    pub fn facts(&mut self) -> Result<Facts> {
        let facts = self.query_json(&["facts", "--json"])?;
        self.with_underlay(facts)
    }

    /// If `--underlay` is given and the host is not a member yet, gathers the facts again with that
    /// option, because it will determine the host's uplink. Otherwise returns `facts` unchanged.
    fn with_underlay(&mut self, facts: Facts) -> Result<Facts> {
        match self.underlay_option() {
            Some(option) if facts.standing() != Some(MembershipState::Joined) => {
                self.query_json(&["facts", "--json", &option])
            }
            _ => Ok(facts),
        }
    }

    pub fn differences(&mut self) -> Result<Differences> {
        let mut words = vec!["differences".to_owned()];
        words.extend(self.options.description.arguments());
        self.query_json(&words)
    }

    pub fn check_configuration(&mut self) -> Result<()> {
        let command = format!("{} config check >/dev/null", quote(&self.heddle));
        self.shell.check(&command).map(drop)
    }

    /// Runs `heddle doctor` with the binary at the path `installed`, and returns its findings.
    pub fn findings(&mut self, installed: &str) -> Result<Vec<Finding>> {
        let reply = self.query(installed, &["doctor", "--json"])?;
        // `doctor` exits with 1 if it finds a problem, so the exit code matters only if the output
        // cannot be parsed.
        parse(&reply.text).or_else(|failure| reply.into_text(self.name()).and(Err(failure)))
    }

    /// Runs `heddle cluster status`, which prints a table of all nodes. Its exit code is 0 only if
    /// all nodes are ready and connected.
    pub fn cluster_status(&mut self, installed: &str) -> Result<Reply> {
        self.query(installed, &["cluster", "status"])
    }

    /// Pings the issuer's addresses to find a detour. If `first` doesn't answer, returns the first
    /// address in `other` that does. Returns `None` if `first` answers. Also returns `None` if no
    /// address answers, for example because this host has no `ping` or a firewall drops the pings.
    pub fn find_detour(
        &mut self,
        first: Option<IpAddr>,
        other: &[IpAddr],
    ) -> Result<Option<IpAddr>> {
        if other.is_empty() {
            return Ok(None);
        }
        // The issuer may ignore pings, so assume that an on-link address is reachable. If the
        // address belongs to a different machine, `heddle join` detects that.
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

    /// Starts the daemon. A failure to start is ignored, because the upgrade that follows handles
    /// it.
    pub fn start_daemon(&mut self) -> Result<()> {
        self.shell
            .run("timeout 60 systemctl start heddle")
            .map(drop)
    }

    /// Runs `heddle upgrade`. If `sets_networks` is true, also passes `--trusted-network`.
    pub fn upgrade(&mut self, sets_networks: bool) -> Result<()> {
        let mut words = self.waiting("upgrade");
        if sets_networks {
            words.extend(self.trust_options());
        }
        self.change(&words)
    }

    /// Checks that the installed release can be downgraded to the wanted release.
    pub fn check_downgrade(&mut self) -> Result<()> {
        let mut words = self.waiting("downgrade");
        words.extend(["--check".to_owned(), self.wanted.clone()]);
        let reply = self.query(&self.heddle.clone(), &words)?;
        reply.into_text(self.name()).map(drop)
    }

    pub fn downgrade(&mut self) -> Result<()> {
        let mut words = self.waiting("downgrade");
        words.push(self.wanted.clone());
        self.change(&words)
    }

    /// Installs the wanted binaries, regardless of which version is installed.
    pub fn replace(&mut self) -> Result<()> {
        self.heddle.clone_from(&self.wanted);
        self.change(&["upgrade".into(), "--force".into(), self.wait_option()])
    }

    /// Runs `heddle init` again to restore its files, units and firewall rules. On a member, `init`
    /// leaves the configuration and a running daemon alone.
    pub fn repair(&mut self, opens_firewall: bool) -> Result<()> {
        let mut words = vec!["init".to_owned(), "--no-token".into(), self.wait_option()];
        if !opens_firewall {
            words.push("--no-firewall".into());
        }
        self.change(&words)
    }

    /// Runs `heddle config set`.
    pub fn set(&mut self, arguments: &[impl ToString]) -> Result<()> {
        let mut words = vec!["config".to_owned(), "set".into(), "--on-all-hosts".into()];
        words.extend(self.options.description.firewall_option());
        words.push("--".into());
        words.extend(arguments.iter().map(ToString::to_string));
        self.change(&words)
    }

    pub fn create_networks(&mut self) -> Result<()> {
        let mut words = vec!["networks".to_owned(), "create".into()];
        let networks = &self.options.description.networks;
        words.extend(networks.iter().map(ToString::to_string));
        self.change(&words)
    }

    pub fn init(&mut self) -> Result<()> {
        let mut words = self.waiting("init");
        words.push("--no-token".into());
        if self.options.encrypt {
            words.push("--encrypt".into());
        }
        let cidrs = self.options.cidrs.iter();
        words.extend(cidrs.map(|cidr| format!("--cidr={cidr}")));
        if let Some(address) = &self.options.public_address {
            words.push(format!("--public-address={address}"));
        }
        words.extend(self.trust_options().chain(self.underlay_option()));
        self.change(&words)
    }

    pub fn create_token(&mut self) -> Result<String> {
        let words = ["token", "create", "--ttl=10m", "--uses=1"];
        let output = self
            .query(&self.heddle.clone(), &words)?
            .into_text(self.name())?;
        let token = output.lines().find(|line| line.starts_with(TOKEN_PREFIX));
        let token = token.ok_or_else(|| Failure::new("`heddle token create` printed no token"))?;
        Ok(token.to_owned())
    }

    pub fn join(&mut self, token: &str) -> Result<()> {
        let mut words = self.waiting("join");
        words.push("-".into());
        words.extend(self.trust_options().chain(self.underlay_option()));
        self.change_with_input(&words, token)
    }

    fn change(&mut self, words: &[String]) -> Result<()> {
        self.change_with_input(words, "")
    }

    fn change_with_input(&mut self, words: &[String], input: &str) -> Result<()> {
        let reply = self.call(&self.heddle.clone(), words, Kind::Change { input })?;
        report(self.name(), &reply.into_text(self.name())?);
        Ok(())
    }

    fn query_json<T: DeserializeOwned>(&mut self, words: &[impl ToString]) -> Result<T> {
        let reply = self.query(&self.heddle.clone(), words)?;
        parse(&reply.into_text(self.name())?)
    }

    fn query(&mut self, binary: &str, words: &[impl ToString]) -> Result<Reply> {
        let words = words.iter().map(ToString::to_string).collect_vec();
        self.call(binary, &words, Kind::Query)
    }

    fn call(&mut self, binary: &str, words: &[String], kind: Kind) -> Result<Reply> {
        let (input, limit) = match kind {
            Kind::Query => ("", QUERY_LIMIT),
            // An upgrade can use up `--wait` twice. It first waits for the new daemon. Then it
            // waits for the peers or, after a rollback, for the previous daemon.
            Kind::Change { input } => (input, CHANGE_LIMIT + 2 * self.options.timeout()),
        };
        let subject = format!("`heddle {}`", words[0]);
        let wait = Wait {
            shows_output: matches!(kind, Kind::Change { .. }),
            ..Wait::new(&subject, limit + LOST_CONNECTION)
        };
        let (input, binary, seconds) = (quote(input), quote(binary), limit.as_secs());
        let words = words.iter().map(|word| quote(word)).join(" ");
        // `echo` is a shell builtin, so the input doesn't show up in any process's arguments.
        let command = format!("echo {input} | timeout -k 5 {seconds} {binary} {words}");
        let reply = self.shell.run_with(&command, wait)?;
        if reply.code == TIMED_OUT {
            report(self.name(), &reply.text);
            return Err(Failure::new(format!(
                "{subject} did not finish within {seconds} s: `systemctl list-jobs` and `journalctl -u heddle` on the host may show why"
            )));
        }
        Ok(reply)
    }

    /// Starts an argument list with `command`, `--wait` and, if the user gave it, `--no-firewall`.
    fn waiting(&self, command: &str) -> Vec<String> {
        let mut words = vec![command.to_owned(), self.wait_option()];
        words.extend(self.options.description.firewall_option());
        words
    }

    fn wait_option(&self) -> String {
        format!("--wait={}", self.options.wait)
    }

    fn trust_options(&self) -> impl Iterator<Item = String> {
        let networks = self.options.trusted_networks.iter().flatten();
        networks.map(|network| format!("--trusted-network={network}"))
    }

    fn underlay_option(&self) -> Option<String> {
        let uplink = self.options.underlay.as_ref()?;
        Some(format!("--underlay={uplink}"))
    }
}

/// Parses the JSON document in a command's output, ignoring any warnings before or after it.
fn parse<T: DeserializeOwned>(output: &str) -> Result<T> {
    let lines = output.lines();
    let json = lines
        .skip_while(|line| !["{", "["].contains(line))
        .join("\n");
    T::deserialize(&mut serde_json::Deserializer::from_str(&json))
        .map_err(|error| Failure::new(format!("its output is malformed: {error}")))
}
