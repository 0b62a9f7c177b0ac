//! The tests for a set of changed files.
use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::path::{Path, PathBuf};

use lab::changes::{Inventory, Row, Table};

/// The target of the Makefile that installs the optional programs of the suites.
const PROGRAMS_OF_SUITES: &str = "deps";

#[derive(Debug, Default)]
pub struct Plan {
    /// The names of the rows that apply.
    rows: BTreeSet<String>,
    files_without_row: BTreeSet<String>,
    /// The folders of the crates whose unit tests run.
    crates: BTreeSet<String>,
    suites: BTreeSet<String>,
    /// Targets of the Makefile.
    prerequisites: BTreeSet<String>,
    pub steps: BTreeSet<String>,
}

impl Plan {
    pub fn new(table: &Table, inventory: &Inventory, files: &BTreeSet<PathBuf>) -> Plan {
        let mut plan = Plan::default();
        for file in files {
            if let Some(folder) = inventory.crate_of(file) {
                plan.crates.insert(text(folder));
            }
            if let Some((name, row)) = table.row_of(file) {
                plan.add_row(name, row, inventory);
            } else {
                plan.files_without_row.insert(text(file));
            }
        }
        plan.remove_parts_of_whole_suites();
        plan.add_prerequisites(table);
        plan
    }

    /// The arguments of each call. The prerequisites have a call of their own, so that `make -j` cannot start the tests before them.
    pub fn calls_of_make(&self) -> Vec<Vec<String>> {
        let mut calls = Vec::new();
        if !self.prerequisites.is_empty() {
            calls.push(self.prerequisites.iter().cloned().collect());
        }
        calls.push(vec![
            "test-selected".to_owned(),
            format!("CRATES={}", words(&self.crates)),
            format!("SUITES={}", words(&self.suites)),
        ]);
        calls
    }

    fn add_row(&mut self, name: &str, row: &Row, inventory: &Inventory) {
        self.rows.insert(name.to_owned());
        self.suites.extend(row.suites.iter().cloned());
        self.steps.extend(row.steps.iter().cloned());
        if row.everything {
            self.crates
                .extend(inventory.crates.iter().map(|folder| text(folder)));
            self.suites.extend(inventory.suites.iter().cloned());
        }
    }

    fn remove_parts_of_whole_suites(&mut self) {
        let all = self.suites.clone();
        self.suites
            .retain(|pattern| suite_of(pattern) == pattern || !all.contains(suite_of(pattern)));
    }

    fn add_prerequisites(&mut self, table: &Table) {
        for pattern in &self.suites {
            self.prerequisites.insert(PROGRAMS_OF_SUITES.to_owned());
            if let Some(target) = table.prerequisites.get(suite_of(pattern)) {
                self.prerequisites.insert(target.clone());
            }
        }
    }
}

/// All parts but the steps, whose durations their scripts know.
impl Display for Plan {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let mut suites = self.suites.clone();
        suites.insert("structure".to_owned());
        for (title, items) in [
            ("rows of tests/changes.toml", &self.rows),
            ("files without a row", &self.files_without_row),
            ("targets of make", &self.prerequisites),
            ("unit tests", &self.crates),
            ("suites", &suites),
        ] {
            if !items.is_empty() {
                writeln!(formatter, "{title}: {}", words(items))?;
            }
        }
        Ok(())
    }
}

fn suite_of(pattern: &str) -> &str {
    pattern.split_once("::").map_or(pattern, |(suite, _)| suite)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn words(items: &BTreeSet<String>) -> String {
    Vec::from_iter(items.iter().map(String::as_str)).join(" ")
}

#[cfg(test)]
mod tests {
    use lab::Result;

    use super::*;

    const TABLE: &str = r#"
        prerequisites = { install = "build" }
        rows.daemon = { paths = ["daemon"], everything = true }
        rows.bgp = { paths = ["logic/bgp", "daemon/src/bgp"], suites = ["bgp"], steps = ["long"] }
        rows.pools = { paths = ["daemon/src/pools"], suites = ["bgp::pools::", "install::pools"], steps = ["long", "balancers"] }
        rows.docs = { paths = ["docs"] }
    "#;

    fn plan(files: &[&str]) -> Result<Plan> {
        let inventory = Inventory {
            crates: ["daemon", "daemon/macros", "logic/bgp"]
                .map(PathBuf::from)
                .into(),
            suites: ["bgp", "dns"].map(str::to_owned).into(),
        };
        let files = files.iter().map(PathBuf::from).collect();
        Ok(Plan::new(&toml::from_str(TABLE)?, &inventory, &files))
    }

    #[test]
    fn longest_path_selects_the_row() -> Result {
        for (file, row) in [
            ("daemon/src/bgp/session.rs", "bgp"),
            ("daemon/src/bgp.rs", "bgp"),
            ("daemon/src/bgp.md", "daemon"),
            ("daemon/src/bgp_tools/mod.rs", "daemon"),
        ] {
            assert_eq!(words(&plan(&[file])?.rows), row, "{file}");
        }
        Ok(())
    }

    #[test]
    fn rows_of_all_files_are_combined() -> Result {
        let plan = plan(&["logic/bgp/src/lib.rs", "daemon/src/pools/mod.rs"])?;
        let tests = [
            "test-selected",
            "CRATES=daemon logic/bgp",
            "SUITES=bgp install::pools",
        ];
        assert_eq!(plan.calls_of_make(), [&["build", "deps"][..], &tests]);
        assert_eq!(words(&plan.steps), "balancers long");
        Ok(())
    }

    #[test]
    fn shared_code_selects_all_crates_and_suites() -> Result {
        let plan = plan(&["daemon/src/lib.rs"])?;
        assert_eq!(words(&plan.crates), "daemon daemon/macros logic/bgp");
        assert_eq!(words(&plan.suites), "bgp dns");
        Ok(())
    }

    #[test]
    fn documents_and_unknown_files_need_only_the_suite_structure() -> Result {
        let plan = plan(&["docs/README.md", "removed/src/lib.rs"])?;
        assert_eq!(
            plan.to_string(),
            "rows of tests/changes.toml: docs\nfiles without a row: removed/src/lib.rs\nsuites: structure\n"
        );
        assert_eq!(
            plan.calls_of_make(),
            [["test-selected", "CRATES=", "SUITES="]]
        );
        Ok(())
    }
}
