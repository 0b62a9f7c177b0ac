//! Keeps the credentials of a client up to date: each request reads the files again, and runs the
//! credential plugin if necessary.

#[cfg(all(test, target_os = "linux"))]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::Problem;
use hyper::Uri;
use tokio::sync::Mutex;

use crate::config::Config;
use crate::identity::{Identity, Presentation};
use crate::subprocess::Supervision;
use crate::{documents, kubeconfig};

/// The credentials of one client. Clones share them. The default is an anonymous user.
#[derive(Clone, Debug, Default)]
pub struct Credentials(Arc<Mutex<CredentialState>>);

#[derive(Default)]
struct CredentialState {
    identity: Identity,
    supervision: Supervision,
    origin: Option<Origin>,
    /// Why the files were not usable for the last request.
    reload_problem: Option<Problem>,
}

/// The kubeconfig to reload the user from. It can change at runtime: `kubeadm certs renew` replaces
/// the certificate embedded in the file.
struct Origin {
    path: PathBuf,
    /// Credentials for another server must not reach this one.
    server: Uri,
    /// The content from which the identity was loaded; empty until the first request.
    content: Vec<u8>,
}

impl Credentials {
    /// Reads the user's files and fills in [`Config::certificate`]. A credential plugin is not run
    /// until the first request.
    ///
    /// # Errors
    /// If a file cannot be read, or a value is invalid.
    pub fn load(config: &Config) -> Result<Self, Problem> {
        CredentialState::load(config).map(Self::from)
    }

    /// Like [`Self::load`], but also picks up later changes to the user in the kubeconfig at
    /// `path`, as long as that file still points to `server`.
    pub fn following(config: &Config, path: &Path, server: Uri) -> Result<Self, Problem> {
        let mut state = CredentialState::load(config)?;
        state.origin = Some(Origin {
            path: path.to_owned(),
            server,
            content: Vec::new(),
        });
        Ok(state.into())
    }

    /// Like [`Self::load`], but for a command that may be running interactively.
    pub(crate) fn of_command(config: &Config) -> Result<Self, Problem> {
        let mut state = CredentialState::load(config)?;
        state.supervision = Supervision::of_command();
        Ok(state.into())
    }

    /// Whether requests are waiting for the credential plugin. Nothing else holds the lock for
    /// long.
    pub fn are_being_issued(&self) -> bool {
        self.0.try_lock().is_err()
    }

    /// Returns the credentials for the next request. Only one plugin runs at a time, and it keeps
    /// running even if the request is cancelled.
    pub(crate) async fn refresh(&self) -> Result<Presentation, Problem> {
        let mut state = Arc::clone(&self.0).lock_owned().await;
        // Spawn a task so that dropping this future does not kill the plugin.
        let refresh = tokio::spawn(async move { state.refresh().await });
        refresh
            .await
            .map_err(|error| Problem::new("credentials", error))?
    }
}

impl From<CredentialState> for Credentials {
    fn from(state: CredentialState) -> Self {
        Self(Arc::new(Mutex::new(state)))
    }
}

impl CredentialState {
    fn load(config: &Config) -> Result<Self, Problem> {
        Ok(Self {
            identity: Identity::load(config.user.clone(), config.certificate.clone())?,
            ..Self::default()
        })
    }

    /// Reads the files again, and returns the credentials for a request. An unusable file is logged
    /// once, and the previous credentials are kept.
    async fn refresh(&mut self) -> Result<Presentation, Problem> {
        let kubeconfig = self.reload_kubeconfig();
        let files = self.identity.reload_files();
        let problem = kubeconfig.and(files).err();
        if let Some(new) = &problem
            && problem != self.reload_problem
        {
            tracing::warn!(
                "cannot renew the credentials for the API server, so the old ones are kept: {new}"
            );
        }
        self.reload_problem = problem;
        self.identity.present(self.supervision).await
    }

    /// Replaces the identity if the followed kubeconfig has changed. A pipe, which can be read only
    /// once, and a missing file are skipped.
    fn reload_kubeconfig(&mut self) -> Result<(), Problem> {
        let Some(origin) = self.origin.as_mut().filter(|origin| origin.path.is_file()) else {
            return Ok(());
        };
        let subject = origin.path.display();
        let content =
            documents::load(&origin.path).map_err(|error| Problem::new(&subject, error))?;
        if content == origin.content {
            return Ok(());
        }
        let config = kubeconfig::read(&origin.path)?.select()?;
        if config.url != origin.server {
            return Err(
                Problem::new(subject, "it names another server than at the start")
                    .with_remedy("restart Heddle to use it"),
            );
        }
        self.identity = Identity::load(config.user, self.identity.certificate().clone())?;
        origin.content = content;
        Ok(())
    }
}

/// Omits all fields, which contain secrets.
impl std::fmt::Debug for CredentialState {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("CredentialState")
            .finish_non_exhaustive()
    }
}
