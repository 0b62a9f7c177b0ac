//! Documents that are generated from the code or from the benchmark's results are up to date.
use std::{env, fs};

use anyhow::ensure;
use lab::find::workspace;
use lab::{Result, headline};

use crate::{help, keys, tree};

const WRITE: &str = "HEDDLE_WRITE_DOCS";

#[test]
fn reference_agrees_with_the_code() -> Result {
    let page = format!(
        "# Reference of keys and commands\n\n\
         Generated from the code by `{WRITE}=1 make test SUITES=structure`. [plugins.md](plugins.md) has the keys of the plugins.\n\n\
         ## Keys\n\n\
         The daemon reads `/etc/heddle/heddle.toml`; [conf/heddle.toml](../../conf/heddle.toml) is an example. `HEDDLE_<KEY>` in the environment\n\
         overrides a key. `heddle config check` prints the result.\n{}\n\
         ## Commands\n\n\
         All commands accept the configuration options of the first section.\n{}",
        keys::sections()?,
        help::sections(&[])?
    );
    expect_content("docs/reference/keys-and-commands.md", &page)
}

#[test]
fn readme_has_the_figures_of_the_benchmark() -> Result {
    let results = tree::read("docs/develop/benchmarks/latest.json");
    let readme = headline::insert(&tree::read("README.md"), &results)?;
    expect_content("README.md", &readme)
}

fn expect_content(file: &str, content: &str) -> Result {
    if env::var_os(WRITE).is_some() {
        fs::write(workspace().join(file), content)?;
    }
    ensure!(
        tree::read(file) == content,
        "{file} is outdated: run `{WRITE}=1 make test SUITES=structure`"
    );
    Ok(())
}
