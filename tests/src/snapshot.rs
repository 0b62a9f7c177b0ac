//! The state of a namespace that CNI plugins can change, as lines that can be compared.
mod files;
mod kernel;

use std::collections::BTreeSet;
use std::fmt;

use anyhow::bail;

use crate::{Result, Space};

/// Links, addresses, routes, rules, queueing disciplines, the nftables ruleset and sysctls, and the
/// files in `/run`, `/etc/cni` and `/var/lib/cni`. State that changes without a plugin is excluded:
/// neighbours, counters, carrier, and link-local IPv6 addresses with their routes. The source is
/// `ip`, `tc` and `nft`, so that a defect of Heddle's netlink code cannot hide itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    lines: BTreeSet<String>,
}

impl Snapshot {
    /// A snapshot of a node or pod. Requires `ip`, `tc` and `nft`.
    pub fn of(space: &Space) -> Result<Snapshot> {
        Snapshot::with_files(space, &["/run", "/etc/cni", "/var/lib/cni"])
    }

    /// The same with the files in other directories.
    pub fn with_files(space: &Space, roots: &[&str]) -> Result<Snapshot> {
        let mut lines = kernel::lines(space)?;
        lines.extend(files(space, roots)?);
        // Ignore the remembered parent MACs and container addresses: they are meant to outlive the
        // containers.
        let is_record = |line: &String| {
            ["/heddle-parents/", "/heddle-addresses/"]
                .iter()
                .any(|it| line.contains(it))
        };
        lines.retain(|line| !is_record(line));
        Ok(Snapshot {
            lines: lines.into_iter().collect(),
        })
    }

    /// Removes the lines that contain one of these strings.
    pub fn without(mut self, parts: &[&str]) -> Snapshot {
        self.lines
            .retain(|line| !parts.iter().any(|part| line.contains(part)));
        self
    }

    /// The lines, sorted.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(String::as_str)
    }

    /// Fails with the differences if this snapshot is not equal to `before`.
    pub fn same_as(&self, before: &Snapshot) -> Result {
        let gone = before
            .lines
            .difference(&self.lines)
            .map(|line| format!("\n- {line}"));
        let new = self
            .lines
            .difference(&before.lines)
            .map(|line| format!("\n+ {line}"));
        let changes: String = gone.chain(new).collect();
        if !changes.is_empty() {
            bail!("the state has changed (- before, + now):{changes}");
        }
        Ok(())
    }
}

/// The files in these directories, one line each. Requires no program.
pub fn files(space: &Space, roots: &[&str]) -> Result<Vec<String>> {
    space.run(|| files::lines(roots))
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|line| writeln!(f, "{line}"))
    }
}
