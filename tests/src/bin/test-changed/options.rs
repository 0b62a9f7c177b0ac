//! The arguments of the program.
use anyhow::{Context, bail};
use lab::Result;

#[derive(Debug, PartialEq, Eq)]
pub struct Options {
    /// `None` for the main branch.
    pub base: Option<String>,
    pub only_plan: bool,
    pub with_steps: bool,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options> {
        let mut options = Options {
            base: None,
            only_plan: false,
            with_steps: true,
        };
        while let Some(option) = arguments.next() {
            let mut value = || {
                arguments
                    .next()
                    .with_context(|| format!("{option} needs a value"))
            };
            match option.as_str() {
                "--base" => options.base = Some(value()?),
                "--plan" => options.only_plan = true,
                "--steps" => options.with_steps = parse_steps(&value()?)?,
                _ => bail!("{option} is no option: use --base, --plan or --steps"),
            }
        }
        Ok(options)
    }
}

fn parse_steps(value: &str) -> Result<bool> {
    match value {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => bail!("STEPS={value} is invalid: write yes or no"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(line.split(' ').map(str::to_owned))
    }

    #[test]
    fn each_option_has_its_effect() -> Result {
        let expected = Options {
            base: Some("HEAD~1".to_owned()),
            only_plan: true,
            with_steps: false,
        };
        assert_eq!(parse("--base HEAD~1 --plan --steps no")?, expected);
        Ok(())
    }

    #[test]
    fn invalid_value_is_named_with_the_valid_ones() {
        let error = parse("--steps long").err().map(|error| error.to_string());
        let expected = "STEPS=long is invalid: write yes or no";
        assert_eq!(error.as_deref(), Some(expected));
    }
}
