//! The parser of Docker's calls must not panic. For the tests of this crate and for `fuzz/`.

#[cfg(test)]
mod tests;

/// A call of Docker.
pub fn docker(bytes: &[u8]) {
    crate::protocol::fuzz(bytes);
}
