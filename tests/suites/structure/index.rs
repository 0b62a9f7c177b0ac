//! The indexes of the manual list every page.
use std::path::{Path, PathBuf};

use crate::markdown::Document;
use crate::{expect_none, tree};

const INDEX: &str = "README.md";

#[test]
fn every_page_is_in_an_index() {
    let pages = tree::files("docs", "md");
    assert!(pages.len() > 1);
    let is_top = |page: &&PathBuf| **page == Path::new("docs").join(INDEX);
    let unlisted = pages
        .iter()
        .filter(|page| !is_top(page) && !is_listed(page))
        .map(|page| format!("{} lacks {}", index_of(page).display(), page.display()));
    expect_none(unlisted.collect());
}

#[test]
fn unlisted_pages_are_noticed() {
    for page in ["docs/guides/new.md", "docs/develop/decisions/new.md"] {
        assert!(!is_listed(Path::new(page)), "{page}");
    }
}

fn is_listed(page: &Path) -> bool {
    let index = index_of(page);
    let links = Document::parse(&tree::read(&index)).links;
    links.iter().any(|link| index.with_file_name(link) == page)
}

/// The nearest index in or above the directory of the page, other than the page itself.
fn index_of(page: &Path) -> PathBuf {
    let mut indexes = page.ancestors().skip(1).map(|above| above.join(INDEX));
    indexes
        .find(|index| index != page && tree::exists(index))
        .unwrap()
}
