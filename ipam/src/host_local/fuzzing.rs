//! Properties that must hold for arbitrary file contents: no parser panics, and parsed data
//! survives a round trip through serialization. Used by this crate's tests and by `fuzz/`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::index::IndexEntry;
use super::lease::Owner;
use super::name_sources::normalise;
use super::names::NameRecord;

/// Parses the bytes as a lease, an index entry, a names file and resolv.conf(5).
pub fn file(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    // For these two parsers, we only check that they don't panic.
    let _ = cni::resolv_conf::parse(&text);
    let _ = NameRecord::parse(&text);
    let names = normalise(text.split(','));
    assert_eq!(normalise(names.join(" ").split(' ')), names, "{text:?}");
    if let Some(owner) = Owner::parse(&text) {
        let serialized = String::from_utf8_lossy(&owner.content()).into_owned();
        let parsed = Owner::parse(&serialized);
        assert_eq!(
            parsed.map(|owner| owner.0.container_id),
            Some(owner.0.container_id),
            "{text:?}"
        );
    }
    if let Some(entry) = IndexEntry::parse(Path::new(OsStr::from_bytes(bytes))) {
        let serialized = entry.to_string();
        assert_eq!(
            IndexEntry::parse(Path::new(&serialized)),
            Some(entry),
            "{text:?}"
        );
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn arbitrary_files_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..120)) {
            file(&bytes);
        }

        #[test]
        fn files_of_plausible_characters_do_not_panic(text in "[a-z0-9. \r\n\t:,-]{0,60}") {
            file(text.as_bytes());
        }
    }
}
