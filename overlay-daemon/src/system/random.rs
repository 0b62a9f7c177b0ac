//! Random bytes from the kernel.

use node_api::Problem;
use rand::TryRng;
use rand::rngs::SysRng;

/// Returns `N` cryptographically secure random bytes.
pub fn random<const N: usize>() -> Result<[u8; N], Problem> {
    let mut bytes = [0; N];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| Problem::new("kernel", format!("cannot read random numbers: {error}")))?;
    Ok(bytes)
}
