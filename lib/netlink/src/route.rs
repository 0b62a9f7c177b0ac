//! Routes. `unicast` and `reject` define the two route types and the requests that change them;
//! `read` lists and looks up unicast routes.

pub(crate) mod read;
pub(crate) mod reject;
mod unicast;

pub use self::reject::{RejectRoute, RejectType};
pub use self::unicast::{MAIN_TABLE, ResolvedRoute, Route, RouteFilter};
