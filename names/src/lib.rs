//! The names of containers, and their replication between nodes.

mod index;
mod record;
mod table;

pub use self::index::{Entry, Index};
pub use self::record::{Origin, Record, is_valid_name};
pub use self::table::{Hash, MAX_TABLE_SIZE, Table};
