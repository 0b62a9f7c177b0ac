//! The setting `trusted_networks` in the lab. Most fabrics have public addresses, and many kernels
//! lack WireGuard, so an environment variable makes the programs trust all addresses. We use a
//! variable because the previous release ignores it, but would reject the key in `heddle.toml`.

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
    /// `AsConfigured` if `config` determines the trusted networks itself, so that [`VARIABLE`] does
    /// not override it.
    pub(crate) fn for_config(config: &str) -> Trust {
        match config.contains("trusted_networks") || config.contains("\"preferred\"") {
            true => Trust::AsConfigured,
            false => Trust::Everything,
        }
    }

    /// The value of [`VARIABLE`].
    pub(crate) fn value(self) -> Option<&'static str> {
        (self == Trust::Everything).then_some(EVERYTHING)
    }
}
