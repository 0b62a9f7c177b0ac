//! The files that `heddle install --daemon` installs: binary, units, configuration and
//! documentation.

use std::path::{Path, PathBuf};
use std::{fs, io};

use cli_common::output::{Failure, Result};
use installer::NewFile;
use node_api::config::new_configuration;

use crate::settings::UNIT_CONFIG;
use crate::systemd::UNIT_DIRECTORY;

const UNITS: [(&str, &str); 2] = [
    (
        "heddle.service",
        include_str!("../../../../conf/heddle.service"),
    ),
    (
        "heddle-early.service",
        include_str!("../../../../conf/heddle-early.service"),
    ),
];
/// The Docker driver's unit. It is installed only on hosts that have Docker.
const DOCKER_UNIT: (&str, &str) = (
    "heddle-docker.service",
    include_str!("../../../../conf/heddle-docker.service"),
);
/// The binary's path as written in the unit templates. The installation replaces it with the actual
/// path.
const UNIT_PROGRAM: &str = "/usr/local/bin/heddle";

/// A function that generates the completion scripts and man pages, each with its path relative to
/// the installation prefix. The `heddle` crate supplies the function, because that crate defines
/// the command-line interface.
pub type Documents = fn() -> io::Result<Vec<(PathBuf, Vec<u8>)>>;

/// Lists the daemon's files, starting with the running binary. An existing configuration is left
/// out, since it belongs to the operator.
pub fn daemon_files(prefix: &Path, documents: Documents) -> Result<Vec<NewFile>> {
    let program = prefix.join("bin/heddle");
    let bytes = fs::read("/proc/self/exe")
        .map_err(|error| Failure::new(format!("cannot read the running program: {error}")))?;
    let mut files = vec![NewFile {
        path: program.clone(),
        bytes,
        mode: 0o755,
    }];
    files.extend(units(&program));
    if !Path::new(UNIT_CONFIG).exists() {
        // Only the owner may read the configuration, since it contains the gossip key.
        files.push(NewFile {
            path: UNIT_CONFIG.into(),
            bytes: new_configuration()?.into_bytes(),
            mode: 0o600,
        });
    }
    for (path, bytes) in documents()? {
        files.push(public_file(prefix.join(path), bytes));
    }
    Ok(files)
}

/// The units that run `program`.
pub fn units(program: &Path) -> impl Iterator<Item = NewFile> {
    let for_docker = installer::has_docker().then_some(DOCKER_UNIT);
    UNITS.into_iter().chain(for_docker).map(|(name, template)| {
        let unit = template.replace(UNIT_PROGRAM, &program.to_string_lossy());
        public_file(Path::new(UNIT_DIRECTORY).join(name), unit.into_bytes())
    })
}

fn public_file(path: PathBuf, bytes: Vec<u8>) -> NewFile {
    NewFile {
        path,
        bytes,
        mode: 0o644,
    }
}
