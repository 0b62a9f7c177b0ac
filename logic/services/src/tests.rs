//! The elements are compared with an oracle that reads the API's JSON, and shares no code with the
//! compiler.

mod conflicts;
mod control_plane;
mod kernel;
mod oracle;
mod properties;
mod tenants;
mod world;
