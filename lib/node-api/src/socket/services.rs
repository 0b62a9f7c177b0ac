//! The requests about Services. The listing itself is a part of the [status](crate::status).

pub use feature_types::services::Frontend;
use serde::{Deserialize, Serialize};

use super::parameter;

/// The parameters of `GET /services`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceSelection {
    /// `NAMESPACE` or `NAMESPACE/NAME`; `None` for all.
    pub scope: Option<String>,
    /// [`crate::status::ServicePage::next`] of the previous page.
    pub after: Option<String>,
}

impl ServiceSelection {
    /// The path of the request.
    pub fn path(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        if let Some(scope) = &self.scope {
            query.append_pair("scope", scope);
        }
        if let Some(after) = &self.after {
            query.append_pair("after", after);
        }
        format!("/services?{}", query.finish())
    }

    /// The parameters in the query of a request.
    pub fn parse(query: &str) -> Self {
        Self {
            scope: parameter(query, "scope"),
            after: parameter(query, "after"),
        }
    }
}

/// The Services at an address, as returned by `GET /services/at/ADDRESS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceNames {
    /// The frontends at the address, sorted, each with its name: `NAMESPACE/NAME:PORT`, or
    /// `NAMESPACE/NAME` if the port is unnamed.
    pub frontends: Vec<(Frontend, String)>,
    /// Whether the address is in the range of the ClusterIPs.
    pub is_in_service_cidr: bool,
}

impl ServiceNames {
    /// The name of a frontend, or its address and port if there is none.
    pub fn name(&self, frontend: Frontend) -> String {
        let Ok(index) = self
            .frontends
            .binary_search_by_key(&frontend, |(known, _)| *known)
        else {
            return frontend.to_string();
        };
        let (_, name) = &self.frontends[index];
        name.clone()
    }
}
