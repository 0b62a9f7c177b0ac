//! The `tokenFile` of a kubeconfig. The crate `kube` sends its content unchanged, but a header cannot contain the newline with which such
//! a file usually ends. client-go removes it (`transport/token_source.go`).

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HeaderValue};
use kube::config::AuthInfo;

/// A token that is read for each request, so that it can be rotated. While the file is missing, the last token is used.
pub(super) struct TokenFile {
    path: PathBuf,
    last: Mutex<HeaderValue>,
}

impl TokenFile {
    /// Leaves the file to `kube` if the user has other credentials for the header, or if there is an error to report.
    pub fn take(user: &mut AuthInfo) -> Option<Self> {
        let has_others = user.token.is_some()
            || user.username.is_some()
            || user.auth_provider.is_some()
            || user.exec.is_some();
        let first = header(user.token_file.as_deref().filter(|_| !has_others)?.as_ref())?;
        Some(Self {
            path: user.token_file.take()?.into(),
            last: Mutex::new(first),
        })
    }

    pub fn authorize(&self, headers: &mut HeaderMap) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(current) = header(&self.path) {
            *last = current;
        }
        headers.insert(AUTHORIZATION, last.clone());
    }
}

fn header(path: &Path) -> Option<HeaderValue> {
    let content = cni::files::read_text(path).ok()?;
    let token = Some(content.trim()).filter(|token| !token.is_empty())?;
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}
