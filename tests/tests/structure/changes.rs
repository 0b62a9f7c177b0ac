//! `tests/changes.toml` has a row for each source folder, and names only what exists.
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use lab::Result;
use lab::changes::{FILE, Inventory, SUITES, Table, folders_in};

use crate::ci::check_step;
use crate::commands::{check_case, check_make};
use crate::{expect_none, tree};

#[test]
fn each_source_folder_has_a_row() -> Result {
    expect_none(folders_without_row(&Table::read()?)?);
    Ok(())
}

#[test]
fn rows_name_only_what_exists() -> Result {
    expect_none(mistakes(&Table::read()?));
    Ok(())
}

#[test]
fn row_of_a_parent_hides_no_folder() -> Result {
    let table = "prerequisites = {}\nrows.all.paths = ['overlay-daemon', 'logic', 'tests']";
    let found = folders_without_row(&toml::from_str(table)?)?.join("\n");
    for folder in [
        "overlay-daemon/src/bgp",
        "logic/bgp",
        "tests/tests/bgp",
        "conf",
    ] {
        assert!(found.contains(&format!("{folder} has no row")), "{found}");
    }
    Ok(())
}

#[test]
fn each_kind_of_mistake_is_noticed() -> Result {
    for (table, expected) in [
        ("rows.a.paths = ['logic/gone']", "logic/gone does not exist"),
        ("rows.a.paths = ['conf', 'conf']", "conf is listed twice"),
        ("rows.a.suites = ['gone']", "there is no suite"),
        ("rows.a.suites = ['bgp::gone_']", "no test has gone_"),
        ("rows.a.steps = ['gone']", "there is no step gone"),
    ] {
        let found = mistakes(&toml::from_str(&format!("prerequisites = {{}}\n{table}"))?);
        let is_expected = matches!(&found[..], [only] if only.contains(expected));
        assert!(is_expected, "{table}: {found:?}");
    }
    let found = mistakes(&toml::from_str("rows = {}\nprerequisites.gone = 'gone'")?);
    assert_eq!(found.len(), 2, "{found:?}");
    Ok(())
}

/// Each crate, each folder of the daemon, each suite, and each top-level folder without crates needs a path of its own.
fn folders_without_row(table: &Table) -> Result<Vec<String>> {
    let Inventory { crates, suites } = Inventory::read()?;
    let mut folders = folders_in(Path::new(""))?;
    folders.retain(|top| !crates.iter().any(|folder| folder.starts_with(top)));
    folders.extend(crates);
    folders.extend(folders_in(Path::new("overlay-daemon/src"))?);
    folders.extend(suites.iter().map(|suite| Path::new(SUITES).join(suite)));
    folders.retain(|folder| table.row_with(folder).is_none());
    let message = |folder: &PathBuf| {
        format!(
            "{} has no row: add it to the `paths` of a row in {FILE}",
            folder.display()
        )
    };
    Ok(folders.iter().map(message).collect())
}

fn mistakes(table: &Table) -> Vec<String> {
    let mut found = Vec::new();
    let mut paths = BTreeSet::new();
    for (name, row) in &table.rows {
        let mut report = |mistake: String| found.push(format!("{FILE}: row {name}: {mistake}"));
        for path in &row.paths {
            if !tree::exists(path) && !tree::exists(path.with_extension("rs")) {
                report(format!("{} does not exist: remove it", path.display()));
            }
            if !paths.insert(path) {
                report(format!("{} is listed twice: remove one", path.display()));
            }
        }
        let suites = row.suites.iter().map(|pattern| check_case(pattern));
        let steps = row.steps.iter().map(|step| check_step(step));
        for error in suites.chain(steps).filter_map(Result::err) {
            report(error.to_string());
        }
    }
    for (suite, target) in &table.prerequisites {
        let results = [check_case(suite), check_make(target)];
        for error in results.into_iter().filter_map(Result::err) {
            found.push(format!("{FILE}: prerequisites: {error}"));
        }
    }
    found
}
