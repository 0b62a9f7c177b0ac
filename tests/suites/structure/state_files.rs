//! No file in `state_dir` bypasses the list in `node_api::state_files`, or the recordings.
use std::path::Path;

use node_api::state_files;

use crate::{expect_none, tree};

/// The state files that no release writes yet. Empty this list after recording a release.
const UNRELEASED: &[&str] = &["trusted-links.json"];

/// The suite `compatibility` opens the recordings.
#[test]
fn each_released_file_is_in_a_recording() {
    let recorded = tree::all_files("tests/fixtures/releases");
    let unrecorded = state_files::ALL
        .iter()
        .map(|(file, _)| file)
        .filter(|file| !UNRELEASED.contains(&file.name))
        .filter(|file| !recorded.iter().any(|path| is_state_file(path, file.name)))
        .map(|file| {
            format!(
                "no release in tests/fixtures/releases has {}: add a new file to UNRELEASED, or record it as RELEASING.md says",
                file.name
            )
        });
    expect_none(unrecorded.collect());
}

/// A recording has a file in the state directory of a node, or alone at its top. Outputs of
/// commands have similar names.
fn is_state_file(path: &Path, name: &str) -> bool {
    let is_at_top = path.ancestors().nth(2) == Some(Path::new("tests/fixtures/releases"));
    path.ends_with(Path::new("var/lib/heddle").join(name)) || is_at_top && path.ends_with(name)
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
