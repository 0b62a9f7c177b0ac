//! The page of the files in `state_dir`, from `node_api::state_files`. The test keeps a file from bypassing that list.
use std::fmt::Write;

use lab::Result;
use node_api::config::Config;
use node_api::state_files;

use crate::{expect_none, tree};

pub fn page() -> Result<String> {
    let mut page = format!(
        "The daemon keeps these files in `state_dir`, by default `{}`. Every later release [opens](../../RELEASING.md#two-promises) them.\n\n\
         | file | content | format since |\n|---|---|---|\n",
        Config::default().state_dir.display()
    );
    for (file, content) in state_files::ALL {
        writeln!(page, "| `{}` |{content} | {} |", file.name, file.since)?;
    }
    Ok(page)
}

#[test]
fn each_path_in_the_state_directory_comes_from_the_list() {
    let mut sources = tree::daemon_sources();
    sources.retain(|(file, source)| {
        let compact: String = source.split_whitespace().collect();
        compact.contains("state_dir.join(") && !file.ends_with("lib/node-api/src/state_files.rs")
    });
    let message = |(file, _): &(std::path::PathBuf, _)| {
        format!(
            "{}: add its file to lib/node-api/src/state_files.rs",
            file.display()
        )
    };
    expect_none(sources.iter().map(message).collect());
}
