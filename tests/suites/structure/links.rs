//! Links between documents.
use std::path::Path;

use crate::markdown::{Document, documents};
use crate::{expect_none, tree};

#[test]
fn links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for (path, document) in documents() {
        let links = document.links.iter().filter(|link| !resolves(&path, link));
        broken.extend(links.map(|link| format!("{}: {link}", path.display())));
    }
    expect_none(broken);
}

#[test]
fn broken_links_are_noticed() {
    let page = Path::new("docs/reference/plugins.md");
    for link in ["missing.md", "#missing", "../../README.md#missing"] {
        assert!(!resolves(page, link), "{link}");
    }
}

/// Links to other sites are not followed.
fn resolves(page: &Path, link: &str) -> bool {
    if link.contains("://") {
        return true;
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    let anchors = || Document::parse(&tree::read(&target)).anchors;
    tree::exists(&target) && (anchor.is_empty() || anchors().contains(&anchor.to_owned()))
}
