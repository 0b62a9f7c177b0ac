//! Constants shared by the planner and its error messages.

/// The annotation that makes a Service's pods use its address as their egress address.
pub const ANNOTATION: &str = "heddle.dev/egress";

/// The annotation that lists CIDRs which those pods reach without using the egress address.
pub const EXCLUDE_ANNOTATION: &str = "heddle.dev/egress-exclude";
/// The maximum number of excluded CIDRs. Every packet from a selected pod is compared with all of
/// them.
pub const MAX_EXCLUSIONS: usize = 64;
/// The maximum length of the exclusion list, in characters.
pub const MAX_EXCLUDE_LENGTH: usize = 4096;

/// Each family's slots run from 1 to this number.
pub const MAX_SLOT: u8 = 254;
