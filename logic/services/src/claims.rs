//! Decides which Service a frontend belongs to.
//!
//! Only the owner's route is written to the kernel. The other claims are kept, so that one of them
//! can take over when the owner leaves.

use std::collections::BTreeMap;

use crate::model::Key;
use crate::route::{Frontend, Route};

/// The route that a Service wants for a frontend.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub service: Key,
    pub route: Route,
    /// Whether the loss of the frontend has been reported.
    is_reported: bool,
}

/// All claims on each frontend. After [`Claims::settle`], the owner's claim comes first.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    by_frontend: BTreeMap<Frontend, Vec<Claim>>,
    /// The total number of claims.
    count: usize,
}

impl Claims {
    pub fn owner(&self, frontend: &Frontend) -> Option<&Claim> {
        self.by_frontend.get(frontend)?.first()
    }

    pub fn route_of(&self, frontend: &Frontend, service: &Key) -> Option<&Route> {
        let claim = self
            .by_frontend
            .get(frontend)?
            .iter()
            .find(|claim| claim.service == *service)?;
        Some(&claim.route)
    }

    /// The Service of each claim that does not own its frontend.
    pub fn losing_services(&self) -> impl Iterator<Item = &Key> {
        self.by_frontend
            .values()
            .flat_map(|claims| &claims[1..])
            .map(|claim| &claim.service)
    }

    /// Each frontend with its owner's claim.
    pub fn owners(&self) -> impl Iterator<Item = (Frontend, &Claim)> {
        self.by_frontend
            .iter()
            .filter_map(|(frontend, claims)| Some((*frontend, claims.first()?)))
    }

    /// The frontends with several claims, and their owners.
    pub fn contested(&self) -> impl Iterator<Item = (Frontend, Key)> {
        self.by_frontend
            .iter()
            .filter(|(_, claims)| claims.len() > 1)
            .map(|(frontend, claims)| (*frontend, claims[0].service.clone()))
    }

    /// The number of claims that do not own their frontend.
    pub fn loser_count(&self) -> usize {
        self.count - self.by_frontend.len()
    }

    /// Adds, replaces or removes the claim of a Service. The caller must then call `settle`, which
    /// chooses the owner.
    pub fn set(&mut self, frontend: Frontend, service: &Key, route: Option<Route>) {
        let claims = self
            .by_frontend
            .entry(frontend)
            .or_insert_with(|| Vec::with_capacity(1));
        self.count -= claims.len();
        let existing = claims.iter().position(|claim| claim.service == *service);
        match (existing, route) {
            (Some(index), Some(route)) => claims[index].route = route,
            (Some(index), None) => {
                claims.remove(index);
            }
            (None, Some(route)) => claims.push(Claim {
                service: service.clone(),
                route,
                is_reported: false,
            }),
            (None, None) => {}
        }
        self.count += claims.len();
        if claims.is_empty() {
            self.by_frontend.remove(&frontend);
        }
    }

    /// Chooses the owner of a frontend: by the kind of its claim (ClusterIP, NodePort, load
    /// balancer, external address), then the `incumbent`, then the oldest Service, then by name.
    /// `created` returns the creation time of a Service, as text that sorts by time. Returns the
    /// Services that have newly lost.
    pub fn settle<'a>(
        &mut self,
        frontend: &Frontend,
        incumbent: Option<&Key>,
        created: impl Fn(&Key) -> &'a str,
    ) -> Vec<Key> {
        let Some(claims) = self.by_frontend.get_mut(frontend) else {
            return Vec::new();
        };
        claims.sort_by_cached_key(|claim| {
            let is_challenger = Some(&claim.service) != incumbent;
            (
                claim.route.kind,
                is_challenger,
                created(&claim.service),
                claim.service.clone(),
            )
        });
        let mut losers = Vec::new();
        for (index, claim) in claims.iter_mut().enumerate() {
            let has_lost = index > 0;
            if has_lost && !claim.is_reported {
                losers.push(claim.service.clone());
            }
            claim.is_reported = has_lost;
        }
        losers
    }
}
