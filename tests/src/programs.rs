//! Brings the programs under test up to date.
//!
//! For a test, cargo builds only the programs of the test's own package; dependencies on programs
//! are unstable (RFC 3028). So the test calls cargo, which has released its lock by then.
use std::env;
use std::ffi::OsStr;
use std::process::{self, Command};
use std::sync::Once;

use anyhow::{Context, ensure};

use crate::{Result, find};

/// Builds `heddle` and `heddle-cni` beside the running test, and ends the process if that fails.
///
/// It does nothing without the variable `CARGO`. The make targets remove that: they build the
/// programs as the user, before the test runs as root.
pub fn build_programs() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if let Some(cargo) = env::var_os("CARGO")
            && let Err(error) = build(&cargo)
        {
            eprintln!("cannot build the programs under test: {error:#}");
            process::exit(101);
        }
    });
}

fn build(cargo: &OsStr) -> Result {
    const UNKNOWN: &str = "the test is not below TARGET/PROFILE";
    let output = find::profile_directory()?;
    #[allow(clippy::disallowed_methods, reason = "no part of the product")]
    let mut command = Command::new(cargo);
    command.current_dir(find::workspace());
    // With `--examples`, of which there are none, the dependencies have the features of
    // `cargo test`.
    command.args("build --bin heddle --bin heddle-cni --examples".split(' '));
    command
        .arg("--target-dir")
        .arg(output.parent().context(UNKNOWN)?);
    if !output.ends_with("debug") {
        command
            .arg("--profile")
            .arg(output.file_name().context(UNKNOWN)?);
    }
    // The build script of ring watches these variables, which describe the package of the test.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    let status = command.status()?;
    ensure!(status.success(), "cargo: {status}");
    Ok(())
}
