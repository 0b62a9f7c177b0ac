//! A service of Compose with a volume, on two hosts.

use anyhow::ensure;
use lab::{Result, wait};

use super::site::{HEDDLE, Site};

impl Site {
    /// The second node has a container with the name `remote`.
    pub fn second_database_is_reported(&self) -> Result {
        let expect_warning = |is_expected: bool| {
            wait::until(wait::TIMEOUT, "the warning", || {
                for command in ["status", "doctor"] {
                    let report = self.docker.command(HEDDLE, command).output()?.stdout;
                    let report = Vec::from_iter(report.split_whitespace()).join(" ");
                    let warning =
                        r#"service "db" has a volume, and its container remote also runs on n2"#;
                    ensure!(report.contains(warning) == is_expected, "{report}");
                }
                Ok(())
            })
        };
        self.start("--name remote --label com.docker.compose.service=db --volume data:/data")?;
        expect_warning(true)?;
        self.docker.run("rm -f remote")?;
        expect_warning(false)
    }
}
