//! The controller that turns changes of the cluster into a new configuration and new statuses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use engenho_controller_runtime::{Cache, ControlError, ControllerContext, Key, Kind, Reconciler, Requeue, Watches};
use engenho_gateway_config::outside::CLUSTER_ADDRESSES;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::addresses::plan::{Allocations, Request};
use crate::addresses::services::is_balancer;
use crate::api::Id;
use crate::cluster::{CachedCluster, policy_key};
use crate::endpoint_slices::service_of;
use crate::feed::Feed;
use crate::host::Host;
use crate::member_report::MemberReports;
use crate::order::Order;
use crate::translate::grants::NamespaceGrants;
use crate::translate::inside::{self, Listed};
use crate::translate::records::Records;
use crate::translate::{Cluster, Layout, Network, Translator};
use crate::trigger::{Trigger, publish};
use crate::{host_records, status};

/// The receivers of a plan.
pub(crate) struct Outputs {
    pub feed: Arc<Feed>,
    pub statuses: Arc<status::Wanted>,
    /// `None` until the first plan.
    pub requests: watch::Sender<Option<Vec<Request>>>,
    pub orders: watch::Sender<Vec<Order>>,
    /// `None` until the first plan.
    pub owners: watch::Sender<Option<Arc<Records>>>,
}

/// The changes since the last plan.
#[derive(Default)]
struct Pending {
    objects: BTreeMap<Id, Option<Bytes>>,
    endpoints: BTreeSet<Key>,
    /// True if another object has changed that was read.
    is_stale: bool,
    /// The owners of host names that were removed from their ConfigMaps.
    released: Records,
    /// True if the members, the allocations or a LoadBalancer Service have changed, or a Namespace is gone.
    has_moved: bool,
    /// True if the listed addresses or the members' reports have changed, which concerns only outside servers.
    concerns_outside: bool,
}

struct Shared {
    cluster: CachedCluster,
    pending: Mutex<Pending>,
    balancers: Mutex<BTreeMap<Key, Arc<Service>>>,
    listed: Mutex<Arc<Listed>>,
    translator: Mutex<Translator>,
    /// True if the last plan has outside servers.
    has_outside: AtomicBool,
    trigger: Trigger,
    reports: watch::Receiver<MemberReports>,
    hosts: watch::Receiver<Vec<Host>>,
    allocations: watch::Receiver<Option<Allocations>>,
    outputs: Outputs,
}

pub(crate) struct Planner {
    cache: Arc<Cache>,
    shared: Arc<Shared>,
}

impl Shared {
    fn note(&self, change: impl FnOnce(&mut Pending)) {
        change(&mut self.pending.lock());
        self.trigger.fire();
    }

    fn follow_reads<T: Kind>(self: &Arc<Self>, cache: &Cache) {
        // The cache owns its handlers, and this state owns the cache.
        let shared = Arc::downgrade(self);
        cache.subscribe::<T>(move |change, _| {
            if let Some(shared) = shared
                .upgrade()
                .filter(|shared| shared.cluster.was_read::<T>(&change.key))
            {
                shared.note(|pending| pending.is_stale = true);
            }
        });
    }

    fn follow_addresses<T: Kind>(self: &Arc<Self>, cache: &Cache, of: fn(&T, &Layout) -> Vec<SocketAddr>) {
        let shared = Arc::downgrade(self);
        cache.subscribe::<T>(move |change, _| {
            let Some(shared) = shared.upgrade() else { return };
            let new = change.after.as_ref().map(|object| of(object, shared.cluster.layout()));
            let new = new.filter(|new| !new.is_empty());
            let key = (T::KIND, change.key.clone());
            let mut listed = shared.listed.lock();
            if listed.get(&key) != new.as_ref() {
                match new {
                    Some(new) => Arc::make_mut(&mut listed).insert(key, new),
                    None => Arc::make_mut(&mut listed).remove(&key),
                };
                drop(listed);
                shared.note(|pending| pending.concerns_outside = true);
            }
        });
    }

    fn follow_owners(self: &Arc<Self>, cache: &Cache) {
        let shared = Arc::downgrade(self);
        cache.subscribe::<Namespace>(move |change, _| {
            let Some(shared) = shared.upgrade() else { return };
            if NamespaceGrants::read(&change.before) != NamespaceGrants::read(&change.after) {
                shared.note(|pending| pending.is_stale = true);
            } else if change.after.is_none() {
                shared.note(|pending| pending.has_moved = true);
            }
        });
        let shared = Arc::downgrade(self);
        cache.subscribe::<ConfigMap>(move |change, _| {
            let removed = host_records::removed(change.before.as_deref(), change.after.as_deref());
            if let Some(shared) = shared.upgrade().filter(|_| !removed.is_empty()) {
                shared.note(|pending| pending.released.extend(removed));
            }
        });
    }

    fn follow(self: &Arc<Self>, cache: &Cache) {
        self.follow_addresses::<Node>(cache, |node, _| inside::of_node(node));
        self.follow_addresses::<Service>(cache, inside::of_service);
        self.follow_addresses::<Pod>(cache, inside::of_pod);
        self.follow_reads::<Service>(cache);
        self.follow_reads::<Secret>(cache);
        self.follow_reads::<ConfigMap>(cache);
        self.follow_reads::<Namespace>(cache);
        self.follow_owners(cache);
        let shared = Arc::downgrade(self);
        cache.subscribe::<EndpointSlice>(move |change, _| {
            let Some(shared) = shared.upgrade() else { return };
            for service in change.states().filter_map(|slice| service_of(slice)) {
                if shared.cluster.was_read::<EndpointSlice>(&service) {
                    shared.note(|pending| _ = pending.endpoints.insert(service));
                }
            }
        });
        let shared = Arc::downgrade(self);
        cache.subscribe::<Service>(move |change, _| {
            if let Some(shared) = shared
                .upgrade()
                .filter(|_| change.states().any(|service| is_balancer(service)))
            {
                match change.after.clone().filter(|service| is_balancer(service)) {
                    Some(service) => shared.balancers.lock().insert(change.key.clone(), service),
                    None => shared.balancers.lock().remove(&change.key),
                };
                shared.note(|pending| pending.has_moved = true);
            }
        });
        let shared = Arc::downgrade(self);
        cache.subscribe_raw(move |change, _| {
            if let Some((id, shared)) = Id::of_storage_key(change.key).and_then(|id| Some((id, shared.upgrade()?))) {
                shared.note(|pending| drop(pending.objects.insert(id, change.value.cloned())));
            } else if let Some(key) = policy_key(change.key)
                && let Some(shared) = shared.upgrade()
                && shared.cluster.note_policy(&key, change.value.is_some())
            {
                shared.note(|pending| pending.is_stale = true);
            }
        });
    }

    fn plan(&self, cache: &Cache) {
        let (pending, mut translator) = (std::mem::take(&mut *self.pending.lock()), self.translator.lock());
        let mut is_changed = pending.has_moved || !pending.endpoints.is_empty() || !pending.released.is_empty();
        translator.release(pending.released);
        is_changed |= pending.concerns_outside && self.has_outside.load(Ordering::Relaxed);
        for (id, json) in &pending.objects {
            is_changed |= translator.apply(id, json.as_deref());
        }
        for service in &pending.endpoints {
            translator.invalidate_endpoints(service);
        }
        if pending.is_stale {
            translator.invalidate();
        }
        if translator.is_invalid() {
            self.cluster.forget_reads();
        } else if !is_changed {
            return;
        }
        let (hosts, allocations) = (self.hosts.borrow().clone(), self.allocations.borrow().clone());
        let balancers: Vec<Arc<Service>> = self.balancers.lock().values().cloned().collect();
        let listed = Arc::clone(&self.listed.lock());
        let reports = self.reports.borrow().clone();
        let network = Network {
            hosts: &hosts,
            allocations: &allocations.clone().unwrap_or_default(),
            balancers: &balancers,
            listed: &listed,
            reports: &reports,
        };
        translator.restore(|| host_records::read(cache));
        let plan = translator.plan(&self.cluster, &network);
        self.has_outside
            .store(plan.entries.contains_key(CLUSTER_ADDRESSES), Ordering::Relaxed);
        publish(&self.outputs.owners, Some(plan.owners));
        publish(&self.outputs.requests, Some(plan.requests));
        // The first plan only tells the allocator what is needed. Publishing it would take every Gateway's address away.
        if allocations.is_some() {
            self.outputs.feed.set_config(&plan.entries);
            self.outputs.statuses.set(plan.reports);
            publish(&self.outputs.orders, plan.orders);
        }
    }
}

impl Planner {
    pub(crate) fn new(
        context: &ControllerContext,
        hosts: watch::Receiver<Vec<Host>>,
        reports: watch::Receiver<MemberReports>,
        allocations: watch::Receiver<Option<Allocations>>,
        outputs: Outputs,
        is_hardened: bool,
    ) -> Self {
        let shared = Arc::new(Shared {
            cluster: CachedCluster::new(context, is_hardened),
            pending: Mutex::default(),
            balancers: Mutex::default(),
            listed: Mutex::default(),
            translator: Mutex::default(),
            has_outside: AtomicBool::new(false),
            trigger: Trigger::default(),
            reports,
            hosts,
            allocations,
            outputs,
        });
        shared.follow(&context.cache);
        let cache = Arc::clone(&context.cache);
        Self { cache, shared }
    }

    /// Returns the task that wakes this controller when the members, their reports or the allocations change.
    pub(crate) fn triggers(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        let shared = Arc::clone(&self.shared);
        let (mut hosts, mut allocations) = (shared.hosts.clone(), shared.allocations.clone());
        let mut reports = shared.reports.clone();
        async move {
            loop {
                tokio::select! {
                    Ok(()) = hosts.changed() => {}
                    Ok(()) = allocations.changed() => {}
                    Ok(()) = reports.changed() => {
                        shared.note(|pending| pending.concerns_outside = true);
                        continue;
                    }
                    () = stop.cancelled() => return,
                }
                shared.note(|pending| pending.has_moved = true);
            }
        }
    }
}

impl Reconciler for Planner {
    const NAME: &'static str = "gateway";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().signal(self.shared.trigger.0.subscribe());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        self.cache.wait_for_sync().await?;
        let (shared, cache) = (Arc::clone(&self.shared), Arc::clone(&self.cache));
        // Translating thousands of routes would hold up the runtime's other tasks.
        if let Err(error) = tokio::task::spawn_blocking(move || shared.plan(&cache)).await {
            self.shared.pending.lock().is_stale = true;
            return Err(ControlError::Other {
                what: format!("failed to translate the routes: {error}"),
            });
        }
        Ok(Requeue::OnChange)
    }
}
