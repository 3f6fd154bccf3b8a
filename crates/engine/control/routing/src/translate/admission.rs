//! Admission of routes and Ingresses to the configuration, oldest first, with their translations as a cache.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::Key;
use engenho_gateway_config as config;

use super::Cluster;
use super::backends::{self, BackendId};
use super::budget::{Budget, Cost, Meter};
use super::context::Context;
use super::report::Problem;

/// The extent of a translation.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    Whole,
    /// The object is refused. Its paths get 503, so that no wider rule serves them.
    Blocked(&'a Problem),
    /// Even that is too large, and it only gets a status. See [`super::closure`].
    Status(&'a Problem),
}

/// The entries that an object shares with others. A namespace pays for each once.
#[derive(Clone, Default)]
pub(crate) struct Uses {
    pub backends: BTreeSet<BackendId>,
    /// With their charges.
    pub certificates: BTreeMap<config::Key, usize>,
}

/// A refused translation. It is not repeated until there is room for it.
struct Excess {
    cost: Cost,
    uses: Uses,
    problem: Problem,
}

/// The translation of one object.
#[derive(Default)]
pub(crate) struct Slot<P> {
    pub plan: P,
    /// The position of its [`Scope`], and its cost.
    held: Option<(usize, Cost)>,
    excesses: [Option<Box<Excess>>; 2],
}

impl<P> Slot<P> {
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.held, Some((0, _)))
    }

    pub(crate) fn has_only_status(&self) -> bool {
        matches!(self.held, Some((2, _)))
    }
}

/// One pass over all objects.
pub(crate) struct Admission<'a> {
    context: &'a Context,
    cluster: &'a dyn Cluster,
    /// For [`Scope::Whole`] and [`Scope::Blocked`].
    budgets: [Budget; 2],
    /// The charge for the endpoints of each Service.
    endpoints: &'a mut BTreeMap<Key, usize>,
    paid: BTreeMap<Arc<str>, Uses>,
}

impl<'a> Admission<'a> {
    pub(crate) fn new(
        context: &'a Context,
        cluster: &'a dyn Cluster,
        blocked: Budget,
        endpoints: &'a mut BTreeMap<Key, usize>,
    ) -> Self {
        Self {
            context,
            cluster,
            budgets: [context.budget.clone(), blocked],
            endpoints,
            paid: BTreeMap::new(),
        }
    }

    /// Returns the charge for those of `uses` that a namespace has not paid.
    fn unpaid(&mut self, namespace: &str, uses: &Uses) -> usize {
        let (paid, mut bytes) = (self.paid.get(namespace), 0);
        for id in uses
            .backends
            .iter()
            .filter(|id| paid.is_none_or(|paid| !paid.backends.contains(id)))
        {
            let endpoints = self.endpoints.entry(id.service.clone());
            bytes += *endpoints.or_insert_with(|| backends::endpoint_bytes(&id.service, self.cluster));
            bytes += self.context.backend_tls(id).map_or(0, |(_, bytes)| *bytes);
        }
        let certificates = uses
            .certificates
            .iter()
            .filter(|(key, _)| paid.is_none_or(|paid| !paid.certificates.contains_key(*key)));
        bytes + certificates.map(|(_, bytes)| bytes).sum::<usize>()
    }

    /// Brings a slot to the widest scope that fits.
    pub(crate) fn admit<P: AsRef<Uses> + Default>(
        &mut self,
        namespace: &Arc<str>,
        slot: &mut Slot<P>,
        translate: impl Fn(Scope<'_>, &Meter) -> P,
    ) {
        for level in 0..2 {
            if let Some(excess) = &slot.excesses[level] {
                let shared = self.unpaid(namespace, &excess.uses);
                if !self.budgets[level].has_room(namespace, excess.cost, shared) {
                    self.budgets[level].waste(namespace, excess.cost);
                    continue;
                }
            }
            let cost = match slot.held {
                Some((held, cost)) if held == level => cost,
                _ => {
                    let refused = slot.excesses[0].as_ref().filter(|_| level == 1);
                    let meter = self.budgets[level].meter(namespace);
                    slot.plan = translate(
                        refused.map_or(Scope::Whole, |excess| Scope::Blocked(&excess.problem)),
                        &meter,
                    );
                    meter.cost()
                }
            };
            let uses = slot.plan.as_ref();
            let shared = self.unpaid(namespace, uses);
            match self.budgets[level].admit(namespace, cost, shared) {
                Ok(()) => {
                    if shared > 0 {
                        let paid = self.paid.entry(Arc::clone(namespace)).or_default();
                        paid.backends.extend(uses.backends.iter().cloned());
                        paid.certificates.extend(uses.certificates.clone());
                    }
                    (slot.held, slot.excesses[level]) = (Some((level, cost)), None);
                    return;
                }
                Err(problem) => {
                    slot.excesses[level] = Some(Box::new(Excess {
                        cost,
                        uses: uses.clone(),
                        problem,
                    }));
                    (slot.held, slot.plan) = (None, P::default());
                }
            }
        }
        if let (Some(excess), false) = (&slot.excesses[0], slot.has_only_status()) {
            let message = format!(
                "{}; the other routes of this namespace for its hosts get 503 too",
                excess.problem.message
            );
            let problem = Problem::new(excess.problem.reason, message);
            slot.plan = translate(Scope::Status(&problem), &Budget::default().meter(namespace));
            slot.held = Some((2, Cost::default()));
        }
    }
}
