//! The local binaries that a run installs.

use std::io::{self, Read};
use std::path::Path;
use std::sync::OnceLock;
use std::{fmt, fs};

use cli_common::output::{Failure, Result};
use flate2::Compression;
use flate2::bufread::GzEncoder;

/// The ELF machine numbers, with the names that `uname -m` prints.
const ARCHITECTURES: [(u16, &str); 2] = [(62, "x86_64"), (183, "aarch64")];
/// The magic number of a 64-bit little-endian ELF file.
const ELF_MAGIC: &[u8] = b"\x7fELF\x02\x01";
const ELF_MACHINE_OFFSET: usize = 18;
/// A low gzip level. Except on very slow links, higher levels add more compression time than they
/// save in upload time.
const COMPRESSION: Compression = Compression::new(2);

/// `heddle` and `heddle-cni` for one architecture. The files are read only once, so that all hosts
/// get the same binaries even if someone rebuilds them during the run.
#[derive(Debug)]
pub struct Binaries {
    pub(crate) heddle: Binary,
    pub(crate) plugins: Binary,
}

#[derive(Debug)]
pub(crate) struct Binary {
    pub architecture: &'static str,
    pub sha256: String,
    bytes: Vec<u8>,
    compressed: OnceLock<io::Result<Vec<u8>>>,
}

impl Binaries {
    /// Fails unless both files are Linux binaries for the same supported architecture.
    pub fn read(heddle: &Path, plugins: &Path) -> Result<Self> {
        let binaries = Self {
            heddle: Binary::read(heddle)?,
            plugins: Binary::read(plugins)?,
        };
        if binaries.heddle.architecture != binaries.plugins.architecture {
            return Err(Failure::invalid_input(format!(
                "{} and {} are for different architectures: use the binaries of one build",
                heddle.display(),
                plugins.display()
            )));
        }
        Ok(binaries)
    }
}

impl Binary {
    fn read(path: &Path) -> Result<Self> {
        let invalid = |cause: &dyn fmt::Display| {
            Failure::invalid_input(format!(
                "cannot use {}: {cause}: pass a directory that contains heddle and heddle-cni with --binaries",
                path.display()
            ))
        };
        let bytes = fs::read(path).map_err(|error| invalid(&error))?;
        Ok(Self {
            architecture: architecture(&bytes)
                .ok_or_else(|| invalid(&"it is not a binary for x86_64 or aarch64"))?,
            sha256: installer::digest(&bytes),
            bytes,
            compressed: OnceLock::new(),
        })
    }

    /// The gzipped file. It is compressed on first use and cached for the other hosts.
    pub fn compressed(&self) -> Result<&[u8]> {
        let compress = || {
            let mut compressed = Vec::new();
            let mut encoder = GzEncoder::new(&self.bytes[..], COMPRESSION);
            encoder.read_to_end(&mut compressed).map(|_| compressed)
        };
        Ok(self.compressed.get_or_init(compress).as_ref()?)
    }
}

fn architecture(file: &[u8]) -> Option<&'static str> {
    let machine = u16::from_le_bytes(*file.get(ELF_MACHINE_OFFSET..)?.first_chunk()?);
    let (_, name) = ARCHITECTURES.iter().find(|(known, _)| *known == machine)?;
    file.starts_with(ELF_MAGIC).then_some(*name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_elf_files_have_an_architecture() {
        let own = fs::read("/proc/self/exe").unwrap();
        assert_eq!(architecture(&own), Some(std::env::consts::ARCH));
        assert_eq!(architecture(&own[..ELF_MACHINE_OFFSET + 1]), None);
        assert_eq!(architecture(b"#!/bin/sh\n# script>\0"), None);
    }
}
