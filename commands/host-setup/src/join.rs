//! `heddle join`: adds this host to an existing cluster.
//!
//! The *issuer* is the node that created the token. Its answer, the *admission*, contains the
//! cluster's settings and the number of running nodes. To *dial back*, the issuer sends datagrams
//! to this host's ports, which shows whether other nodes can open connections to it.
//!
//! A host that has never been a node continues in `first_join`, and any other in `rejoin`. Both
//! adjust the issuer's answer in `admission`.

mod admission;
mod first_join;
mod rejoin;

use cli_common::output::Result;
use overlay_daemon::commands::Token;

use self::first_join::join_as_new;
use crate::install::Documents;
use crate::launch::{Launcher, SetupOptions};
use crate::settings::Settings;

/// Makes this host a node of the token's cluster, or repairs it if it already is one.
pub async fn join(
    token: &Token,
    settings: &Settings,
    options: &SetupOptions,
    documents: Documents,
) -> Result<()> {
    let launcher = Launcher::new(options, settings, documents).await?;
    let text = settings.read_text()?;
    if text.names_cluster() {
        rejoin::run(token, text, &launcher).await
    } else {
        join_as_new(token, text, &launcher, None).await?;
        Ok(())
    }
}
