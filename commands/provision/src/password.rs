//! Asks for a password on the terminal.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

/// The longest line that a Linux terminal delivers.
const MAX_LINE: usize = 4096;

/// Returns the line that the user enters, with its line feed.
///
/// # Errors
/// [`ErrorKind::Interrupted`] for Ctrl-C and Ctrl-D. Other errors mean that there is no terminal.
pub fn ask(prompt: &str) -> io::Result<Vec<u8>> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let original = tcgetattr(&terminal)?;
    // Make Ctrl-C end the line: as a signal, it would kill the process with echo still off.
    let mut hidden = original.clone();
    hidden.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
    hidden.local_modes |= LocalModes::ICANON;
    hidden.special_codes[SpecialCodeIndex::VEOL] = original.special_codes[SpecialCodeIndex::VINTR];
    tcsetattr(&terminal, OptionalActions::Flush, &hidden)?;
    let line = read_line(&mut terminal, prompt);
    tcsetattr(&terminal, OptionalActions::Now, &original)?;
    writeln!(terminal)?;
    line
}

fn read_line(terminal: &mut File, prompt: &str) -> io::Result<Vec<u8>> {
    write!(terminal, "{prompt}")?;
    let mut line = vec![0; MAX_LINE];
    let length = terminal.read(&mut line)?;
    line.truncate(length);
    if line.ends_with(b"\n") {
        Ok(line)
    } else {
        Err(ErrorKind::Interrupted.into())
    }
}
