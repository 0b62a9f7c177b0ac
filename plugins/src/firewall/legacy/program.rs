//! Runs `iptables-legacy`. The kernel only replaces whole tables, in a binary format.

use std::fs;
use std::io::{ErrorKind, Write};
use std::process::{Command, Stdio};

use base::IpFamily;
use cni::{Code, Error, Result};

use super::listing::Listing;

/// `iptables-legacy` for one address family.
#[derive(Debug)]
pub struct Legacy {
    pub program: &'static str,
    /// Lists the tables that exist.
    tables: &'static str,
    pub address_family: IpFamily,
}

static FAMILIES: [Legacy; 2] = [
    Legacy {
        program: "iptables",
        tables: "/proc/net/ip_tables_names",
        address_family: IpFamily::Ipv4,
    },
    Legacy {
        program: "ip6tables",
        tables: "/proc/net/ip6_tables_names",
        address_family: IpFamily::Ipv6,
    },
];

impl Legacy {
    /// The families whose table `filter` exists. The kernel's list is missing without the module,
    /// and a process that cannot read the list cannot change the table either.
    pub fn in_use() -> impl Iterator<Item = &'static Self> {
        FAMILIES.iter().filter(|family| {
            fs::read_to_string(family.tables)
                .is_ok_and(|names| names.lines().any(|name| name == "filter"))
        })
    }

    /// The table `filter`; `None` if the program is missing or fails. The host cannot be using that
    /// program for its own rules then.
    pub fn listing(&self) -> Option<Listing> {
        match self.run("save", &["-t", "filter"], "") {
            Ok(saved) => saved.map(Listing::new),
            Err(error) => {
                cni::warn(format_args!("heddle: {error}"));
                None
            }
        }
    }

    /// Applies changes to the table `filter`, all or none. Like the reference plugin, it waits for
    /// the xtables lock until the runtime gives up.
    pub fn restore(&self, changes: &str) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let input = format!("*filter\n{changes}COMMIT\n");
        self.run("restore", &["--wait", "--noflush"], &input)
            .map(drop)
    }

    /// The output of `iptables-legacy-ACTION`, or of `iptables-ACTION` on hosts that have only the
    /// old variant. `None` without either: the table belongs to a container then, such as
    /// kube-proxy, which does not drop packets of pods.
    fn run(&self, action: &str, arguments: &[&str], input: &str) -> Result<Option<String>> {
        let legacy = format!("{}-legacy-{action}", self.program);
        if let Some(output) = execute(&legacy, arguments, input)? {
            return Ok(Some(output));
        }
        let common = format!("{}-{action}", self.program);
        // The common name may be the nftables variant, which says so in its version, and has other
        // tables.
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
        // If the program has already ended, its output contains the cause.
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
