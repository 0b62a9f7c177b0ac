//! Works out which container an address request belongs to.

use std::sync::Arc;

use cni::networks::Networks;
use itertools::Itertools;

use super::Handler;
use crate::api::Api;
use crate::driver::Driver;
use crate::error::Error;
use crate::protocol::{AddressRequest, NAME, PoolId};
use crate::{addresses, second_copy, starting};

impl Handler {
    /// The holder whose previous addresses the endpoint gets; `None` if it may be a new container,
    /// or one of several. Fails for the second copy of a service with data.
    pub(super) async fn identify(&self, request: &AddressRequest) -> Result<Option<String>, Error> {
        let api = self.upkeep.responding_api().await;
        let Some((id, networks)) = self.network_of(request.pool, api.is_some()).await? else {
            return Ok(None);
        };
        let name = request.options.name.as_ref();
        if let Some(api) = api {
            self.refuse_second_copy(api, &networks, name).await?;
        }
        if let Some(name) = name {
            return Ok(Some(addresses::holder(&networks, name)));
        }
        let own = networks.clone();
        let vacancies = self.driver.call(move |it| Ok(it.vacancies(&own))).await?;
        if let Some(holder) = request.options.mac.and_then(|it| vacancies.with_mac(it)) {
            return Ok(Some(holder));
        }
        let name = match api {
            Some(api) => starting::only_candidate(api, request, &id, &vacancies).await,
            None => self.only_existing(vacancies.candidates(request)),
        };
        Ok(name.map(|name| addresses::holder(&networks, &name)))
    }

    /// At boot, Docker starts only containers that have run before, and these have a record. So have
    /// removed ones, which its files rule out.
    fn only_existing(&self, mut candidates: Vec<String>) -> Option<String> {
        if candidates.len() > 1 {
            let existing = self.upkeep.container_files().changed();
            candidates.retain(|name| existing.iter().any(|it| it.name() == name));
        }
        candidates.into_iter().exactly_one().ok()
    }

    async fn refuse_second_copy(
        &self,
        api: &Api,
        networks: &Networks,
        sender: Option<&String>,
    ) -> Result<(), Error> {
        for dependency in second_copy::new_dependencies(api).await {
            let holder = addresses::holder(networks, &dependency.container);
            let name = dependency.listed_name(networks);
            // A record shows that a container with this name has run here.
            let find = move |driver: &Arc<Driver>| {
                let is_new = driver.host.memory().get(&holder).is_none();
                Ok(is_new.then(|| driver.host.other_node_with(&name)).flatten())
            };
            if let Some(node) = self.driver.call(find).await? {
                dependency.refuse(api, sender, node).await?;
            }
        }
        Ok(())
    }

    /// Docker's id for a pool's network, and its cluster network; `None` if they are unknown.
    /// Docker's API is queried only if `can_ask` is true.
    async fn network_of(
        &self,
        pool: PoolId,
        can_ask: bool,
    ) -> Result<Option<(String, Networks)>, Error> {
        if !pool.is_of_user {
            return Ok(Some((NAME.to_owned(), Networks::default())));
        }
        let read = move |driver: &Arc<Driver>| Ok(driver.pools.lock().network(pool));
        let Some(id) = self.driver.call(read).await? else {
            return Ok(None);
        };
        let networks = if can_ask {
            // Ignore a failed lookup here: CreateEndpoint repeats it and reports the error.
            self.catalog.get(&id).await.ok()
        } else {
            self.catalog.known(&id).await
        };
        Ok(networks.map(|networks| (id, networks)))
    }
}
