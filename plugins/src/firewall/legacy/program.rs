//! Runs the `iptables-legacy` tools. The kernel's own interface can only replace whole tables, in a
//! binary format.

use std::io::{ErrorKind, Write};
use std::process::{Command, Stdio};

use base::IpFamily;
use cni::{Code, Error, Result};
use foreign_rules::LegacyTable;

use super::listing::Listing;

/// `iptables-legacy` for one address family.
#[derive(Clone, Copy, Debug)]
pub struct Legacy(pub IpFamily);

impl Legacy {
    /// The IP families that have a `filter` table in iptables-legacy.
    pub fn in_use() -> impl Iterator<Item = Self> {
        let families = IpFamily::ALL.into_iter().map(Self);
        families.filter(|legacy| LegacyTable::exists(legacy.0, "filter"))
    }

    pub fn program(self) -> &'static str {
        self.0.choose("iptables", "ip6tables")
    }

    /// Lists the `filter` table. Returns `None` if the binary is missing or fails, in which case
    /// the host cannot be using it for its own rules.
    pub fn listing(self) -> Option<Listing> {
        match self.run("save", &["-t", "filter"], "") {
            Ok(saved) => saved.map(Listing::new),
            Err(error) => {
                cni::warn(format_args!("heddle: {error}"));
                None
            }
        }
    }

    /// Applies changes to the `filter` table atomically. Like the reference plugin, we wait for the
    /// xtables lock until the runtime gives up.
    pub fn restore(self, changes: &str) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let input = format!("*filter\n{changes}COMMIT\n");
        self.run("restore", &["--wait", "--noflush"], &input)
            .map(drop)
    }

    /// Runs `iptables-legacy-ACTION`, or `iptables-ACTION` on hosts that have only the old variant,
    /// and returns its output. Returns `None` if neither is installed. The table then belongs to a
    /// container such as kube-proxy, which doesn't drop pod traffic.
    fn run(self, action: &str, arguments: &[&str], input: &str) -> Result<Option<String>> {
        let legacy = format!("{}-legacy-{action}", self.program());
        if let Some(output) = execute(&legacy, arguments, input)? {
            return Ok(Some(output));
        }
        let common = format!("{}-{action}", self.program());
        // Plain `iptables` may be the nftables variant, which uses different tables. Its version
        // string gives it away.
        match execute(&common, &["--version"], "")? {
            Some(version) if !version.contains("nf_tables") => execute(&common, arguments, input),
            _ => Ok(None),
        }
    }
}

/// Runs a program with `input` on its stdin, and returns its output; `None` if it is not installed.
#[allow(
    clippy::disallowed_methods,
    reason = "only hosts with rules of iptables-legacy get here, which no library can change"
)]
fn execute(name: &str, arguments: &[&str], input: &str) -> Result<Option<String>> {
    let failed = |cause: String| Error::new(Code::Internal, format!("{name}: {cause}"));
    let started = Command::new(name)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut process = match started {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        started => started.map_err(|error| failed(error.to_string()))?,
    };
    if let Some(mut stdin) = process.stdin.take() {
        // If the process has already exited, its stderr says why.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = process
        .wait_with_output()
        .map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()));
    }
    Err(failed(
        String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    ))
}
