//! Limits on the nftables objects of one Service and of one namespace's Services. Pure.
//!
//! All Services share one table and one sync loop, so without limits one namespace could stall them for everyone.

use std::collections::BTreeMap;
use std::ops::Bound;

use engenho_nft::Name;

use crate::desired::Owner;
use crate::policies::info::namespace_of;

/// Maximum [size](super::plan::Plan::size) of a Service.
pub(crate) const SERVICE_SIZE_MAX: usize = 50_000;
/// Maximum number of set elements of a namespace. Each takes about 500 bytes here and 100 in the kernel.
pub(crate) const ELEMENTS_MAX: usize = 100_000;
/// Maximum number of distinct chains of a namespace. The kernel walks the endpoint map for each new chain.
pub(crate) const CHAINS_MAX: usize = 500;

/// The limit that a Service exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Excess {
    #[error("its ports times its endpoints and external IPs exceed {SERVICE_SIZE_MAX}; split it into smaller Services")]
    Service,
    #[error("the Services of its namespace need more than {ELEMENTS_MAX} nftables elements; move some to another one")]
    Elements,
    #[error(
        "the Services of its namespace need more than {CHAINS_MAX} nftables chains; use fewer different session \
         affinity timeouts and source ranges"
    )]
    Chains,
}

/// The objects of one Service.
#[derive(Debug, Default)]
pub(crate) struct Cost {
    pub elements: usize,
    /// Distinct names. Services share chains.
    pub chains: Vec<Name>,
}

#[derive(Debug, Default)]
struct Usage {
    elements: usize,
    /// Number of Services that use each chain.
    chains: BTreeMap<Name, usize>,
}

/// The usage of every namespace. A Service is admitted if it fits beside those that already are.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    namespaces: BTreeMap<Box<str>, Usage>,
    admitted: BTreeMap<Owner, Cost>,
    /// Services that wait for room, with the number of elements and of additional chains that they need.
    waiting: BTreeMap<Owner, (usize, usize)>,
}

impl Budget {
    /// Returns a Service's share to its namespace.
    pub(crate) fn release(&mut self, service: &Owner) {
        self.waiting.remove(service);
        let namespace = namespace_of(service);
        let (Some(cost), Some(usage)) = (self.admitted.remove(service), self.namespaces.get_mut(namespace)) else {
            return;
        };
        usage.elements -= cost.elements;
        for chain in &cost.chains {
            match usage.chains.get_mut(chain) {
                Some(users) if *users > 1 => *users -= 1,
                _ => drop(usage.chains.remove(chain)),
            }
        }
        if usage.elements == 0 && usage.chains.is_empty() {
            self.namespaces.remove(namespace);
        }
    }

    /// Checks a released Service's size before its objects are built.
    pub(crate) fn check(&mut self, service: &Owner, size: usize) -> Result<(), Excess> {
        match size > SERVICE_SIZE_MAX {
            true => Err(Excess::Service),
            false => self.fit_or_wait(service, (size, 0)),
        }
    }

    /// Charges a released Service to its namespace.
    pub(crate) fn admit(&mut self, service: &Owner, cost: Cost) -> Result<(), Excess> {
        let usage = self.namespaces.get(namespace_of(service));
        let is_new = |chain: &&Name| usage.is_none_or(|usage| !usage.chains.contains_key(*chain));
        let need = (cost.elements, cost.chains.iter().filter(is_new).count());
        self.fit_or_wait(service, need)?;
        let usage = self.namespaces.entry(namespace_of(service).into()).or_default();
        usage.elements += cost.elements;
        for chain in &cost.chains {
            *usage.chains.entry(chain.clone()).or_default() += 1;
        }
        self.admitted.insert(service.clone(), cost);
        Ok(())
    }

    /// Returns the Services of a namespace that wait for room.
    pub(crate) fn waiting(&self, namespace: &str) -> Vec<Owner> {
        let from = format!("{namespace}/");
        let range = (Bound::Included(from.as_str()), Bound::Unbounded);
        let names = self.waiting.range::<str, _>(range).map(|(name, _)| name);
        names.take_while(|name| name.starts_with(&from)).cloned().collect()
    }

    /// Returns whether a waiting Service would fit now.
    pub(crate) fn has_room_for(&self, service: &Owner) -> bool {
        self.waiting
            .get(service)
            .is_some_and(|need| self.fit(service, *need).is_ok())
    }

    fn fit_or_wait(&mut self, service: &Owner, need: (usize, usize)) -> Result<(), Excess> {
        let fit = self.fit(service, need);
        if fit.is_err() {
            self.waiting.insert(service.clone(), need);
        }
        fit
    }

    fn fit(&self, service: &str, (elements, chains): (usize, usize)) -> Result<(), Excess> {
        let usage = self.namespaces.get(namespace_of(service));
        let used = usage.map_or((0, 0), |usage| (usage.elements, usage.chains.len()));
        // Pods of all namespaces reach the API through this Service.
        let used = if service == "default/kubernetes" { (0, 0) } else { used };
        match () {
            () if used.0 + elements > ELEMENTS_MAX => Err(Excess::Elements),
            () if used.1 + chains > CHAINS_MAX => Err(Excess::Chains),
            () => Ok(()),
        }
    }
}
