//! Checks that parsing Docker's calls never panics. Used by this crate's tests and by `fuzz/`.

#[cfg(test)]
mod tests;

/// Parses `bytes` as a call from Docker.
pub fn docker(bytes: &[u8]) {
    crate::protocol::fuzz(bytes);
}
