//! Copies the binaries to a temporary directory on a host.

use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result};

use crate::Binaries;
use crate::shell::Shell;
use crate::terminal::report;

/// The upload directory, and the fallback for hosts where /usr/local is not writable. We avoid /tmp
/// and /home, which are often mounted with noexec.
pub const DIRECTORIES: [&str; 2] = ["/usr/local/.heddle-upload", "/opt/.heddle-upload"];
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
const MEGABYTE: usize = 1_000_000;

/// Uploads `heddle` and `heddle-cni` into one directory, and returns the path of `heddle`.
pub fn upload(shell: &mut Shell, binaries: &Binaries) -> Result<String> {
    let host = shell.destination().clone();
    report(&host, "uploading the binaries");
    let [usual, other] = DIRECTORIES;
    let is_writable = shell.run(&format!("[ -w $(dirname {usual}) ]"))?.code == 0;
    let directory = if is_writable { usual } else { other };
    let explain = |cause: Failure| {
        Failure::new(format!(
            "cannot upload to {directory} ({cause}): make sure that it has 60 MB of free space"
        ))
    };
    let files = [
        ("heddle", binaries.heddle.compressed()?),
        ("heddle-cni", binaries.plugins.compressed()?),
    ];
    let total: usize = files.iter().map(|(_, bytes)| bytes.len()).sum();
    let mut sent = 0;
    let mut last_report = Instant::now();
    let mut progress = |size| {
        sent += size;
        if last_report.elapsed() >= PROGRESS_INTERVAL {
            let (percent, megabytes) = (100 * sent / total, total.div_ceil(MEGABYTE));
            report(&host, &format!("uploaded {percent} % of {megabytes} MB"));
            last_report = Instant::now();
        }
    };
    let created = shell.check(&format!("mkdir -m 700 {directory}"));
    created.map_err(explain)?;
    for (name, bytes) in files {
        let path = format!("{directory}/{name}.gz");
        shell.append(&path, bytes, &mut progress).map_err(explain)?;
    }
    // gzip verifies its checksums, so a corrupted upload fails here.
    let unpacked = shell.check(&format!(
        "gzip -d {directory}/*.gz && chmod 755 {directory}/*"
    ));
    unpacked.map_err(explain)?;
    Ok(format!("{directory}/heddle"))
}
