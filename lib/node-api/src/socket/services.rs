//! The requests about Services. The listing itself is a part of the [status](crate::status).

pub use feature_types::services::Frontend;
use serde::{Deserialize, Serialize};

/// The parameters of `GET /services`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// `NAMESPACE` or `NAMESPACE/NAME`; `None` for all.
    pub scope: Option<String>,
    /// [`crate::status::ServicePage::next`] of the previous page.
    pub after: Option<String>,
}

impl Selection {
    /// The path of the request.
    pub fn path(&self) -> String {
        let pairs = [("scope", &self.scope), ("after", &self.after)]
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let mut query = form_urlencoded::Serializer::new(String::new());
        format!("/services?{}", query.extend_pairs(pairs).finish())
    }

    /// The parameters in the query of a request.
    pub fn parse(query: &str) -> Self {
        let value = |name: &str| {
            form_urlencoded::parse(query.as_bytes())
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.into_owned())
        };
        Self {
            scope: value("scope"),
            after: value("after"),
        }
    }
}

/// What the objects say about an address, as `GET /services/at/ADDRESS` returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceNames {
    /// Its frontends in order, each with `NAMESPACE/NAME:PORT`, or without a port that has no name.
    pub frontends: Vec<(Frontend, String)>,
    /// Whether it is in the range of the ClusterIPs.
    pub is_in_service_cidr: bool,
}

impl ServiceNames {
    /// The name of a frontend, or its address and port if there is none.
    pub fn name(&self, frontend: Frontend) -> String {
        self.frontends
            .binary_search_by_key(&frontend, |(known, _)| *known)
            .map_or_else(
                |_| frontend.to_string(),
                |index| self.frontends[index].1.clone(),
            )
    }
}
