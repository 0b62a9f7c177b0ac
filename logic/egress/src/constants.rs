//! The values that both the decisions and their messages use.

/// The annotation that gives the pods of a Service its address.
pub const ANNOTATION: &str = "heddle.dev/egress";

/// The annotation that lists the CIDRs which those pods reach like any other pod.
pub const EXCLUDE_ANNOTATION: &str = "heddle.dev/egress-exclude";
/// The most CIDRs in that list. Each packet of a selected pod is compared with all of them.
pub const MAX_EXCLUSIONS: usize = 64;
/// The longest list, in characters.
pub const MAX_EXCLUDE_LENGTH: usize = 4096;

/// The slots of each family are 1 to this number.
pub const MAX_SLOT: u8 = 254;
