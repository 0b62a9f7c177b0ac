//! Controls the `trusted_networks` setting in the lab. Most fabrics have public addresses, which
//! Heddle would encrypt, but many kernels lack WireGuard. So by default, an environment variable
//! makes Heddle trust all addresses. We use a variable because it also applies to a `heddle.toml`
//! that a command writes, or that comes from a recording.

pub const VARIABLE: &str = "HEDDLE_TRUSTED_NETWORKS";
/// The value of [`VARIABLE`] in the lab.
pub const EVERYTHING: &str = "[0.0.0.0/0,::/0]";

/// Where the programs of a node get `trusted_networks` from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// From [`VARIABLE`], which overrides the file.
    #[default]
    Everything,
    /// From the node's configuration, or from Heddle's default.
    AsConfigured,
}

impl Trust {
    /// Returns `AsConfigured` if `config` itself determines the trusted networks, so that
    /// [`VARIABLE`] does not override them.
    pub(crate) fn for_config(config: &str) -> Trust {
        match config.contains("trusted_networks") || config.contains("\"preferred\"") {
            true => Trust::AsConfigured,
            false => Trust::Everything,
        }
    }

    /// The value to give [`VARIABLE`], or `None` to leave it unset.
    pub(crate) fn value(self) -> Option<&'static str> {
        (self == Trust::Everything).then_some(EVERYTHING)
    }
}
