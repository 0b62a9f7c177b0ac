//! The commands in the documentation, which tests run literally.
use std::fs;

use anyhow::{Context, ensure};

use crate::{Result, find};

/// The `sh` blocks of a section of `docs/guides/<name>.md`, in order.
pub fn commands(name: &str, heading: &str) -> Result<Vec<String>> {
    blocks(&format!("docs/guides/{name}.md"), heading, "sh")
}

/// The blocks in this language of a section of any document of the repository, in order.
pub fn blocks(path: &str, heading: &str, language: &str) -> Result<Vec<String>> {
    let file = find::workspace().join(path);
    let guide = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    let section = guide
        .split("\n## ")
        .find(|section| section.starts_with(heading))
        .with_context(|| format!("{path} has no section {heading:?}"))?;
    let blocks: Vec<String> = section
        .split(&format!("```{language}\n"))
        .skip(1)
        .filter_map(|block| Some(block.split_once("```")?.0.to_owned()))
        .collect();
    ensure!(
        !blocks.is_empty(),
        "{heading:?} of {path} has no {language} block"
    );
    Ok(blocks)
}
