//! The journal's line format. Objects are stored as API JSON, reduced to the fields in their model.
//!
//! - `["shop/web",812,{"spec":{…}}]`: the key, the resource version and an object
//! - `["shop/old",0,null]`: a deletion
//! - `{"version":815,"scope":"All",…}`: a checkpoint
//!
//! A reader uses the last checkpoint before the first invalid line, so a power failure loses only
//! the latest changes.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use cni::files::{self, Limit};
use hyper::body::Bytes;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::messages::RawObject;
use crate::{Key, Scope};

/// With fewer objects, listing them is quicker than waiting for the end of a backlog.
pub(super) const MIN_RESUMED_OBJECTS: usize = 20;
/// The longer the daemon was down, the more likely it is that the version comes from another
/// cluster or predates an etcd restore.
const MAX_RESUMED_AGE: SignedDuration = SignedDuration::from_mins(15);
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A line that confirms all lines before it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The resource version of the objects; 0 if the server's versions are not numeric.
    pub version: u64,
    pub scope: Scope,
    time: Timestamp,
    /// The version of Heddle that wrote the line. Another release may need other fields of the
    /// objects.
    release: String,
}

impl Checkpoint {
    pub fn now(scope: Scope, version: u64) -> Self {
        Self {
            version,
            scope,
            time: Timestamp::now(),
            release: RELEASE.into(),
        }
    }

    pub fn line(&self) -> Vec<u8> {
        format!("{}\n", serde_json::json!(self)).into()
    }
}

pub(super) fn object_line(key: &str, version: u64, json: &[u8]) -> Vec<u8> {
    let head = format!("[{},{version},", serde_json::Value::from(key));
    [head.as_bytes(), json, b"]\n"].concat()
}

pub(super) fn deletion_line(key: &str) -> Vec<u8> {
    object_line(key, 0, b"null")
}

/// The content of a journal at its last checkpoint.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub checkpoint: Checkpoint,
    pub objects: Vec<RawObject>,
    /// The file's length in bytes up to the end of the checkpoint.
    pub(super) length: usize,
}

impl Snapshot {
    /// Reads a journal; `None` if the file is missing or has no checkpoint.
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        match files::read_up_to(path, Limit::Large) {
            Err(error) if files::is_missing(&error) => Ok(None),
            bytes => Ok(Self::decode(&bytes?.into())),
        }
    }

    /// Replays the lines up to the last checkpoint before the first invalid or incomplete line;
    /// `None` without such a checkpoint.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let mut objects = BTreeMap::new();
        // The changes since the last checkpoint.
        let mut unconfirmed = Vec::new();
        let mut last_checkpoint = None;
        let mut position = 0;
        let mut confirmed_length = 0;
        let complete_lines = bytes
            .split_inclusive(|byte| *byte == b'\n')
            .take_while(|line| line.ends_with(b"\n"));
        for line in complete_lines {
            position += line.len();
            if let Ok(change) = serde_json::from_slice::<(Key, u64, Option<&RawValue>)>(line) {
                unconfirmed.push(change);
                continue;
            }
            // A line that is neither a change nor a checkpoint is left over from an interrupted
            // write.
            let Ok(checkpoint) = serde_json::from_slice(line) else {
                break;
            };
            last_checkpoint = Some(checkpoint);
            confirmed_length = position;
            for (key, version, json) in unconfirmed.drain(..) {
                match json {
                    Some(json) => objects.insert(key, (version, json)),
                    None => objects.remove(&key),
                };
            }
        }
        let objects = objects.into_iter().map(|(key, (version, json))| RawObject {
            key,
            version,
            json: bytes.slice_ref(json.get().as_bytes()),
        });
        Some(Self {
            checkpoint: last_checkpoint?,
            objects: objects.collect(),
            length: confirmed_length,
        })
    }

    /// The shortest journal with this content.
    pub fn lines(&self) -> impl Iterator<Item = Vec<u8>> {
        let objects = self
            .objects
            .iter()
            .map(|object| object_line(&object.key, object.version, &object.json));
        objects.chain([self.checkpoint.line()])
    }

    /// Whether a watch may resume from these objects instead of listing. This requires
    /// [`Scope::All`]: only then does the server report an object count, which we need to verify
    /// the result. The age check uses the absolute value because the clock may have been set back.
    pub fn is_resumable(&self, wanted: &Scope) -> bool {
        let Checkpoint {
            version,
            scope,
            time,
            release,
        } = &self.checkpoint;
        *scope == Scope::All
            && *wanted == Scope::All
            && *version > 0
            && release == RELEASE
            && self.objects.len() >= MIN_RESUMED_OBJECTS
            && Timestamp::now().duration_since(*time).abs() < MAX_RESUMED_AGE
    }
}
