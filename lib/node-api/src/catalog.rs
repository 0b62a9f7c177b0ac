//! Defines constants together with a list that is guaranteed to include all of them.

/// Defines constants of one type, plus `ALL`, which pairs each constant with its doc comment.
macro_rules! catalog {
    ($type:ty; $($(#[doc = $doc:literal])+ $name:ident = $value:expr;)+) => {
        $($(#[doc = $doc])+ pub const $name: $type = $value;)+

        /// All constants of this module, each with its description.
        pub const ALL: &[($type, &str)] = &[$(($name, concat!($($doc),+))),+];
    };
}
