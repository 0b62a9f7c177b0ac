//! The signals that cancel a command.

use std::{io, process};

use tokio::sync::watch;

/// The exit code after a signal. Shells report the same code for SIGINT.
pub const EXIT_INTERRUPTED: u8 = 130;

/// Installs the signal handlers. The first signal sets the returned value to true, and the second
/// one exits the process.
pub fn catch() -> io::Result<watch::Receiver<bool>> {
    #[cfg(unix)]
    let signals = {
        use tokio::signal::unix::{SignalKind, signal};
        [
            SignalKind::interrupt(),
            SignalKind::terminate(),
            SignalKind::hangup(),
        ]
        .map(signal)
    };
    #[cfg(windows)]
    let signals = [tokio::signal::windows::ctrl_c()];
    let (sender, receiver) = watch::channel(false);
    for signal in signals {
        let mut signal = signal?;
        let sender = sender.clone();
        tokio::spawn(async move {
            while signal.recv().await.is_some() {
                let was_interrupted = sender.send_replace(true);
                if was_interrupted {
                    process::exit(EXIT_INTERRUPTED.into());
                }
            }
        });
    }
    Ok(receiver)
}
