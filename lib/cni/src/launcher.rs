//! Launchers: files with one line `#!PROGRAM`, by which the kernel runs `heddle-cni` under the name of a plugin (execve(2), "Interpreter
//! scripts"). Unlike a link, a launcher can be overwritten without an effect on the program.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Linux before 5.1 reads no more of the line.
const MAX_LENGTH: u8 = 127;

/// The content of the launcher for a program. `None` if the kernel would split or cut the path.
pub fn text(program: &Path) -> Option<String> {
    let path = program.to_str()?;
    let text = format!("#!{path}\n");
    let fits = !path.contains(char::is_whitespace) && text.len() <= MAX_LENGTH.into();
    fits.then_some(text)
}

/// The program that a file runs, if the file is a launcher. A file that cannot be read as text, such as a compiled
/// plugin, is not one: the caller then uses the file itself.
pub fn program(file: &Path) -> Option<PathBuf> {
    let mut start = File::open(file).ok()?.take(MAX_LENGTH.into());
    let mut content = String::new();
    start.read_to_string(&mut content).ok()?;
    let program = Path::new(content.strip_prefix("#!")?.strip_suffix('\n')?);
    let is_valid = text(program).is_some();
    is_valid.then(|| program.to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_single_short_path_makes_a_launcher() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = Path::new("/opt/cni/bin/heddle-cni");
        std::fs::write(&file, text(path).unwrap()).unwrap();
        assert_eq!(program(file.path()).as_deref(), Some(path));
        std::fs::write(&file, "#!/bin/sh\nexit\n").unwrap();
        assert_eq!(program(file.path()), None);
        assert_eq!(text(Path::new("/a b/heddle-cni")), None);
        assert_eq!(text(Path::new(&"/a".repeat(64))), None);
    }
}
