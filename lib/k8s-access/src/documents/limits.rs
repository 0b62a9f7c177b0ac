//! Limits on the contents of a file, which bound the memory needed to parse it.
//! `docs/reference/files.md` lists them.

/// Enough for all objects of a large Helm chart, including its CustomResourceDefinitions.
pub const MAX_BYTES: usize = 16 << 20;
/// Keys, lists and mappings also count as values.
pub const MAX_VALUES: usize = 750_000;
/// Lists and mappings have a lower limit, because a mapping in a `serde_json::Value` takes over 600
/// bytes even if it has only one key.
pub const MAX_COLLECTIONS: usize = 150_000;
pub const MAX_DEPTH: usize = 100;
/// Each anchor counts towards this limit, and so does each value that an alias expands to.
pub const MAX_ALIASED_VALUES: usize = 100_000;
/// Limits the total size of the `%TAG` directives. libyaml's run time is quadratic in their number,
/// and libyaml copies a directive's prefix into every tag that uses the directive.
const MAX_TAG_DIRECTIVE_BYTES: usize = 1024;

/// The limit that a file exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    #[error("the file is larger than {} MiB: pass only what is needed", MAX_BYTES >> 20)]
    Bytes,
    #[error("the file has more than {MAX_VALUES} keys and values: pass only what is needed")]
    Values,
    #[error(
        "the file has more than {MAX_COLLECTIONS} lists and mappings: pass only what is needed"
    )]
    Collections,
    #[error("the file is nested more than {MAX_DEPTH} levels deep: pass only what is needed")]
    Depth,
    #[error(
        "the file's anchors and aliases expand to more than {MAX_ALIASED_VALUES} values or {} MiB: use fewer aliases",
        MAX_BYTES >> 20
    )]
    Aliases,
    #[error(
        "the file has more than {MAX_TAG_DIRECTIVE_BYTES} bytes of %TAG directives: remove them"
    )]
    TagDirectives,
}

pub fn check_tag_directives(yaml: &str) -> Result<(), Limit> {
    let lines = yaml.split(['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}']);
    let directives = lines.filter(|line| line.starts_with("%TAG"));
    if directives.map(str::len).sum::<usize>() > MAX_TAG_DIRECTIVE_BYTES {
        return Err(Limit::TagDirectives);
    }
    Ok(())
}

/// The size of a file's contents or of a part of them, with aliases expanded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    pub values: usize,
    pub collections: usize,
    /// The total length of the scalars.
    pub bytes: usize,
}

impl Size {
    /// A list or a mapping, without its contents.
    pub const COLLECTION: Self = Self {
        values: 1,
        collections: 1,
        bytes: 0,
    };

    pub fn scalar(bytes: usize) -> Self {
        Self {
            values: 1,
            collections: 0,
            bytes,
        }
    }

    /// Adds `part` to this size and checks the limits. `depth` is the nesting depth of the
    /// innermost list or mapping in `part`.
    pub fn add(&mut self, part: Self, depth: usize) -> Result<(), Limit> {
        self.values += part.values;
        self.collections += part.collections;
        self.bytes += part.bytes;
        if self.values > MAX_VALUES {
            Err(Limit::Values)
        } else if self.collections > MAX_COLLECTIONS {
            Err(Limit::Collections)
        } else if depth > MAX_DEPTH {
            Err(Limit::Depth)
        } else {
            Ok(())
        }
    }

    /// How much this size has grown since it was `start`.
    pub fn since(self, start: Self) -> Self {
        Self {
            values: self.values - start.values,
            collections: self.collections - start.collections,
            bytes: self.bytes - start.bytes,
        }
    }
}
