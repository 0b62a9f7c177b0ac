//! The web page at `/`. It is a single HTML document, and its Content Security Policy forbids all
//! external scripts, styles and resources.
//!
//! The files in `page/` are concatenated into one script and one stylesheet. The scripts share a
//! scope, and `main.js` is the entry point.

use std::sync::LazyLock;

use axum::http::header;
use axum::routing::{MethodRouter, get};
use base64::prelude::{BASE64_STANDARD, Engine};
use node_api::config::{Config, MembershipKind};
use sha2::{Digest, Sha256};

use crate::core::State;

const STYLE: &str = concat!(
    include_str!("page/page.css"),
    include_str!("page/map/map.css"),
);
const SCRIPT: &str = concat!(
    "'use strict';\n",
    include_str!("page/dom.js"),
    include_str!("page/terms.js"),
    include_str!("page/request.js"),
    include_str!("page/peer.js"),
    include_str!("page/node.js"),
    include_str!("page/mesh.js"),
    include_str!("page/chart.js"),
    include_str!("page/detail.js"),
    include_str!("page/peer_table.js"),
    include_str!("page/pods.js"),
    include_str!("page/events.js"),
    include_str!("page/map/model.js"),
    include_str!("page/map/layout.js"),
    include_str!("page/map/keyboard.js"),
    include_str!("page/map/graph.js"),
    include_str!("page/map/matrix.js"),
    include_str!("page/map/policy.js"),
    include_str!("page/map/detail.js"),
    include_str!("page/map/gaps.js"),
    include_str!("page/map/view.js"),
    include_str!("page/main.js"),
);

/// The Content Security Policy. It allows the page's own script and stylesheet by hash (CSP Level
/// 3), requests to the daemon, and an empty icon. The page can't be embedded in a frame.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |content: &str| {
        let digest = Sha256::digest(content);
        format!("'sha256-{}'", BASE64_STANDARD.encode(digest))
    };
    format!(
        "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash(SCRIPT),
        hash(STYLE)
    )
});

pub(super) fn route(config: &Config) -> MethodRouter<State> {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, POLICY.as_str()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    let is_kubernetes = config.membership == MembershipKind::Kubernetes;
    let body_tag = format!(
        r#"<body data-kubernetes="{}" data-networks="{}">"#,
        u8::from(is_kubernetes),
        u8::from(config.names)
    );
    get(async move || (headers, html(&body_tag)))
}

/// Assembles the page. The attributes in `body_tag` pass the configuration to the script.
fn html(body_tag: &str) -> String {
    include_str!("page/index.html")
        .replace("<body>", body_tag)
        .replace("<style>", &format!("<style>{STYLE}"))
        .replace("<script>", &format!("<script>{SCRIPT}"))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    static HTML: LazyLock<String> = LazyLock::new(|| html("<body>"));

    /// Names of nodes are untrusted.
    #[test]
    fn page_loads_nothing_and_never_interprets_text_as_html() {
        for forbidden in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "createContextualFragment",
            "DOMParser",
            "eval(",
            "Function(",
            "javascript:",
            " src=",
            " style=",
            " onclick=",
            "@import",
            "url(",
            "https://",
        ] {
            assert!(!HTML.contains(forbidden), "{forbidden}");
        }
        // The XML namespace of SVG.
        assert_eq!(HTML.matches("http://").count(), 1);
        assert_eq!(HTML.matches("http://www.w3.org/2000/svg").count(), 1);
    }

    /// A second declaration would silently replace the first.
    #[test]
    fn functions_of_all_files_have_distinct_names() {
        let lines = SCRIPT.lines().map(|line| line.trim_start_matches("async "));
        let names = lines.filter_map(|line| line.strip_prefix("function ")?.split('(').next());
        let mut known = HashSet::new();
        for name in names {
            assert!(known.insert(name), "{name}");
        }
    }

    #[test]
    fn policy_allows_one_script_and_one_style() {
        for tag in ["script", "style"] {
            assert_eq!(HTML.matches(&format!("<{tag}")).count(), 1);
            assert_eq!(HTML.matches(&format!("</{tag}")).count(), 1);
        }
        assert_eq!(POLICY.matches("'sha256-").count(), 2);
        assert!(!POLICY.contains("unsafe"));
    }
}
