//! `heddle join`: adds this host to an existing cluster.
//!
//! The *issuer* is the node that created the token. It answers a join request with an *admission*,
//! which contains the cluster's settings and the number of running nodes. The issuer can also *dial
//! back*: it sends datagrams to this host's ports, to test whether other nodes can open connections
//! to this host.
//!
//! `first_join` handles a host whose configuration names no cluster, and `rejoin` handles all other
//! hosts. Both use the `admission` module to adjust the issuer's answer.

mod admission;
mod first_join;
mod rejoin;

use cli_common::output::Result;
use overlay_daemon::commands::Token;

use self::first_join::join_as_new;
use crate::install::Documents;
use crate::launch::{Launcher, SetupOptions};
use crate::settings::Settings;

/// Makes this host a node of the token's cluster. If the host is already a node, repairs it if
/// necessary.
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
