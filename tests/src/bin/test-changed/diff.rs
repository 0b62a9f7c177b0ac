//! The files that differ between a revision and the checkout.
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, anyhow, ensure};
use lab::Result;

/// The first of these revisions that exists is the default base.
const MAIN_BRANCH: [&str; 4] = ["origin/HEAD", "origin/main", "main", "HEAD"];

#[derive(Debug)]
pub struct Diff {
    /// The abbreviated commit at which the checkout has left the base.
    pub base: String,
    /// Committed, staged, unstaged and untracked changes. A renamed file counts with both of its paths.
    pub files: BTreeSet<PathBuf>,
}

impl Diff {
    /// Later commits of the base itself do not count.
    pub fn read(checkout: &Path, base: Option<&str>) -> Result<Diff> {
        git(checkout, &["rev-parse", "HEAD"])?;
        let merge_base = |revision| git(checkout, &["merge-base", "--", revision, "HEAD"]).ok();
        let commit = match base {
            Some(base) => merge_base(base).ok_or_else(|| {
                anyhow!("BASE={base} shares no commit with HEAD: name a branch or a commit, such as main or HEAD~1")
            })?,
            None => MAIN_BRANCH
                .into_iter()
                .find_map(merge_base)
                .context("the checkout has no commit")?,
        };
        let base = git(checkout, &["rev-parse", "--short", commit.trim()])?;
        let base = base.trim().to_owned();
        let tracked = ["diff", "--name-only", "--no-renames", "-z", &base, "--"];
        let untracked = ["ls-files", "--others", "--exclude-standard", "-z"];
        let list = git(checkout, &tracked)? + &git(checkout, &untracked)?;
        let files = list.split_terminator('\0').map(PathBuf::from).collect();
        Ok(Diff { base, files })
    }
}

fn git(checkout: &Path, arguments: &[&str]) -> Result<String> {
    #[allow(clippy::disallowed_methods, reason = "no part of the product")]
    let mut command = Command::new("git");
    command.args(arguments).current_dir(checkout);
    let output = command.output().context("cannot start git")?;
    ensure!(
        output.status.success(),
        "git {}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    /// A repository with a commit on `main`, in which the branch `work` is checked out.
    struct Repository(TempDir);

    impl Repository {
        fn new() -> Result<Repository> {
            let repository = Repository(tempfile::tempdir()?);
            repository.git("init --initial-branch main")?;
            for name in ["committed", "deleted", "edited", "renamed", "unchanged"] {
                repository.write(name, name)?;
            }
            repository.write(".gitignore", "ignored")?;
            repository.commit()?;
            repository.git("switch --create work")?;
            Ok(repository)
        }

        fn git(&self, words: &str) -> Result<String> {
            git(self.0.path(), &Vec::from_iter(words.split(' ')))
        }

        fn write(&self, name: &str, content: &str) -> Result {
            Ok(fs::write(self.0.path().join(name), content)?)
        }

        fn commit(&self) -> Result {
            let settings = "-c user.name=a -c user.email=a@example.com -c commit.gpgsign=false";
            self.git("add --all")?;
            self.git(&format!("{settings} commit --message text"))?;
            Ok(())
        }

        fn changes(&self, base: Option<&str>) -> Result<Vec<PathBuf>> {
            Ok(Vec::from_iter(Diff::read(self.0.path(), base)?.files))
        }
    }

    #[test]
    fn each_kind_of_change_counts() -> Result {
        let repository = Repository::new()?;
        repository.write("committed", "new")?;
        repository.commit()?;
        repository.git("mv renamed moved")?;
        fs::remove_file(repository.0.path().join("deleted"))?;
        for name in ["edited", "ignored", "untracked ü"] {
            repository.write(name, "new")?;
        }
        let expected = [
            "committed",
            "deleted",
            "edited",
            "moved",
            "renamed",
            "untracked ü",
        ]
        .map(PathBuf::from);
        assert_eq!(repository.changes(None)?, expected);
        assert_eq!(repository.changes(Some("HEAD"))?, expected[1..]);
        Ok(())
    }

    #[test]
    fn later_commits_of_the_base_do_not_count() -> Result {
        let repository = Repository::new()?;
        repository.git("switch main")?;
        repository.write("committed", "new")?;
        repository.commit()?;
        repository.git("switch work")?;
        assert_eq!(repository.changes(Some("main"))?, Vec::<PathBuf>::new());
        Ok(())
    }

    #[test]
    fn unknown_base_is_named() -> Result {
        let error = Repository::new()?.changes(Some("mian")).err();
        let error = error.context("the base is accepted")?.to_string();
        assert!(error.starts_with("BASE=mian shares no commit"), "{error}");
        Ok(())
    }
}
