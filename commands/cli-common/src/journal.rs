//! Log priorities for journald, which reads them from a prefix on each stderr line (sd-daemon(3)).

/// A syslog priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    Error = 3,
    Warning = 4,
    Info = 6,
    Debug = 7,
}

impl Priority {
    /// The prefix for a line of this priority, which journald strips.
    pub fn prefix(self) -> String {
        format!("<{}>", self as u8)
    }
}

/// Whether stderr is connected to the journal. Child processes inherit `JOURNAL_STREAM` even if
/// their output is redirected, so its device and inode have to match (systemd.exec(5)).
pub fn is_stderr() -> bool {
    #[cfg(unix)]
    if let Ok(stream) = std::env::var("JOURNAL_STREAM") {
        let stderr = nix::sys::stat::fstat(std::io::stderr());
        return stderr.is_ok_and(|file| stream == format!("{}:{}", file.st_dev, file.st_ino));
    }
    false
}
