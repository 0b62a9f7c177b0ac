//! Why a file cannot be read or parsed.

use std::io;

use super::libyaml::SyntaxError;
use super::limits::Limit;
use super::node::Mismatch;

/// The messages never quote a value from the file, because it could be a secret.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the file: {0}")]
    Read(#[from] io::Error),
    #[error(transparent)]
    TooLarge(#[from] Limit),
    #[error("line {line} is neither UTF-8 nor UTF-16: save the file as UTF-8")]
    Encoding { line: usize },
    #[error("the file is neither YAML nor JSON: {0}")]
    Syntax(#[from] SyntaxError),
    #[error("the file is not valid JSON: {0}")]
    Json(String),
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
}
