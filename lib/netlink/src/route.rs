//! Routes.

pub(crate) mod read;
pub(crate) mod reject;
mod unicast;

pub use self::reject::{RejectRoute, RejectType};
pub use self::unicast::{MAIN_TABLE, ResolvedRoute, Route, RouteFilter};
