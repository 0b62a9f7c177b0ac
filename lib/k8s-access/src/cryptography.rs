//! The crypto provider for all TLS connections.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

/// Returns *ring*'s default provider.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange. The alternative, aws-lc, needs a C library \
              for each target, and much longer to compile."
)]
pub fn tls_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
