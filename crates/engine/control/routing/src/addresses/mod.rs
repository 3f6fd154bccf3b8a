//! The controller of virtual IPs.
//!
//! Each address is a Lease in kube-system that names its owner and its holder. Members learn of a holder only after that
//! write, which the leader's term fences. The settings are a ConfigMap, so they outlive the member that had the flags.

pub(crate) mod admission;
pub(crate) mod plan;
pub(crate) mod pool;
pub(crate) mod services;
mod sharing;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engenho_apimachinery::maintenance::{DRAINED, has};
use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
    times,
};
use engenho_endpoints::{ADDRESS_SETTINGS, POOL_KEY, external_ips, uses_pool};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::plan::{Allocations, Assignment, Request, View};
use self::pool::Pool;
use self::services::Warning;
use crate::endpoint_slices::service_of;
use crate::feed::Feed;
use crate::host::{Health, Host};
use crate::names::{EVENT_USER, SYSTEM};
use crate::trigger::{Trigger, publish};

/// The key of the API's address in the ConfigMap [`ADDRESS_SETTINGS`].
pub const API_VIP_KEY: &str = "api-vip";
const LEASE_PREFIX: &str = "engenho-address-";
/// The annotation of a Lease with its virtual IP.
pub const ADDRESS_ANNOTATION: &str = "engenho.io/address";
const OWNER_ANNOTATION: &str = "engenho.io/owner";
/// The other users of the address, comma-separated. A release without sharing leaves the address to the owner.
const SHARERS_ANNOTATION: &str = "engenho.io/sharers";

pub(crate) struct Allocator {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    hosts: watch::Receiver<Vec<Host>>,
    /// The requests of Gateways and Ingresses; `None` until they are known.
    requests: watch::Receiver<Option<Vec<Request>>>,
    serves_services: bool,
    feed: Arc<Feed>,
    allocations: watch::Sender<Option<Allocations>>,
    trigger: Trigger,
    /// The current problems of each Service, which Events have reported.
    reported: Mutex<BTreeMap<Key, Vec<Warning>>>,
}

fn lease_key(address: IpAddr) -> Key {
    let name = match address {
        IpAddr::V4(address) => address.to_string().replace('.', "-"),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    };
    Key::new(SYSTEM, &format!("{LEASE_PREFIX}{name}"))
}

/// Returns whether engenho has drained a Node, and nobody has uncordoned it since.
fn is_drained(node: &Node) -> bool {
    has(&node.metadata.annotations, DRAINED) && node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

impl Allocator {
    pub(crate) fn new(
        context: &ControllerContext,
        hosts: watch::Receiver<Vec<Host>>,
        requests: watch::Receiver<Option<Vec<Request>>>,
        feed: &Arc<Feed>,
        serves_services: bool,
    ) -> Self {
        let (trigger, cache) = (Trigger::default(), &context.cache);
        trigger.on::<Service>(cache, |service, _| {
            services::is_balancer(service) || external_ips(service).next().is_some()
        });
        trigger.on::<ConfigMap>(cache, |map, _| Key::of(map) == Key::new(SYSTEM, ADDRESS_SETTINGS));
        trigger.on::<Lease>(cache, |lease, _| {
            lease
                .metadata
                .name
                .as_ref()
                .is_some_and(|name| name.starts_with(LEASE_PREFIX))
        });
        trigger.on::<Namespace>(cache, |_, _| true);
        // A change of a member's addresses also changes `hosts`.
        let on_node = trigger.clone();
        cache.subscribe::<Node>(move |change, _| {
            let state = |node: Option<&Node>| (services::fitness(node), node.is_some_and(is_drained));
            if state(change.before.as_deref()) != state(change.after.as_deref()) {
                on_node.fire();
            }
        });
        trigger.on::<EndpointSlice>(cache, |slice, cache| {
            let service = service_of(slice).and_then(|key| cache.get::<Service>(&key));
            service.is_some_and(|service| services::is_balancer(&service) && services::is_local(&service))
        });
        Self {
            context: context.clone(),
            objects: context.privileged_client(Self::NAME),
            recorder: context.recorder_as("engenho-addresses", EVENT_USER),
            hosts,
            requests,
            serves_services,
            feed: Arc::clone(feed),
            allocations: watch::Sender::new(None),
            trigger,
            reported: Mutex::default(),
        }
    }

    pub(crate) fn allocations(&self) -> watch::Receiver<Option<Allocations>> {
        self.allocations.subscribe()
    }

    /// Returns the task that wakes this controller when the members or the requests change.
    pub(crate) fn triggers(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        self.trigger
            .clone()
            .follow(self.hosts.clone(), self.requests.clone(), stop)
    }

    /// Stores the members' flags, and returns the settings. A stored value stays for as long as a member still has it, or
    /// no member has another.
    async fn settings(&self, hosts: &[Host]) -> Result<(Option<Pool>, Option<IpAddr>), ControlError> {
        let key = Key::new(SYSTEM, ADDRESS_SETTINGS);
        self.context.cache.check_readable::<ConfigMap>(&key)?;
        let stored = self.context.cache.get::<ConfigMap>(&key);
        let before = stored
            .as_ref()
            .and_then(|stored| stored.data.clone())
            .unwrap_or_default();
        let mut data = before.clone();
        let flags: [(&str, fn(&Host) -> Option<String>); 2] = [
            (POOL_KEY, |host| host.pool.clone()),
            (API_VIP_KEY, |host| host.api_vip.map(|address| address.to_string())),
        ];
        for (name, flag) in flags {
            let live = hosts
                .iter()
                .filter(|host| host.is_control && host.health != Health::Down);
            let values: Vec<String> = live.filter_map(flag).collect();
            if let Some(first) = values
                .first()
                .filter(|_| data.get(name).is_none_or(|stored| !values.contains(stored)))
            {
                data.insert(name.to_owned(), first.clone());
            }
        }
        if data != before {
            let mut map = stored.as_deref().cloned().unwrap_or_default();
            (map.metadata.namespace, map.metadata.name) = (Some(SYSTEM.to_owned()), Some(ADDRESS_SETTINGS.to_owned()));
            map.data = Some(data.clone());
            match stored {
                Some(_) => self.objects.replace(&map).await?,
                None => self.objects.create(&map).await?,
            };
            self.context.cache.wait_for_sync().await?;
        }
        // A typo must not release every address.
        let invalid = |name: &str, error: &dyn std::fmt::Display| ControlError::Other {
            what: format!("{name} in the ConfigMap {key} is invalid: {error}"),
        };
        let pool = data
            .get(POOL_KEY)
            .map(|text| text.parse().map_err(|error| invalid(POOL_KEY, &error)));
        let api_vip = data
            .get(API_VIP_KEY)
            .map(|text| text.parse().map_err(|error| invalid(API_VIP_KEY, &error)));
        Ok((pool.transpose()?, api_vip.transpose()?))
    }

    async fn store(&self, address: IpAddr, new: Option<&Assignment>) -> Result<(), ControlError> {
        let key = lease_key(address);
        let Some(new) = new else {
            return self.objects.delete::<Lease>(&key, &Delete::default()).await;
        };
        let old = self
            .context
            .cache
            .get::<Lease>(&key)
            .and_then(|lease| lease.spec.clone());
        let mut lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": &*key.name, "annotations": {ADDRESS_ANNOTATION: address, OWNER_ANNOTATION: new.owner}},
            "spec": {
                "holderIdentity": new.holder.as_deref().unwrap_or_default(),
                "acquireTime": times::text(self.context.now_unix_ms()).replace('Z', ".000000Z"),
                "leaseTransitions": old.map_or(0, |old| old.lease_transitions.unwrap_or(0).saturating_add(1)),
            },
        });
        if !new.sharers.is_empty() {
            lease["metadata"]["annotations"][SHARERS_ANNOTATION] = new.sharers.join(",").into();
        }
        let path = engenho_controller_runtime::path_of::<Lease>(&key, "");
        self.objects.client().apply(&path, Self::NAME, &lease).await?;
        tracing::info!(%address, owner = new.owner, holder = new.holder, "assigned a virtual IP");
        Ok(())
    }

    async fn set_status(&self, service: &Service, addresses: &[IpAddr]) -> Result<(), ControlError> {
        let ingress = services::ingress(addresses);
        if services::current_ingress(service) == ingress {
            return Ok(());
        }
        let ingress = Some(ingress).filter(|ingress| !ingress.is_empty());
        let patch =
            json!({"metadata": {"uid": service.metadata.uid}, "status": {"loadBalancer": {"ingress": ingress}}});
        match self.objects.merge::<Service>(&Key::of(service), "status", &patch).await {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(_) if !addresses.is_empty() => {
                self.recorder
                    .normal(service, "EnsuredLoadBalancer", "Ensured load balancer")
            }
            _ => {}
        }
        Ok(())
    }

    /// Updates the Services that use the pool. One that another load balancer takes over loses its address from the pool.
    async fn update_services(
        &self,
        users: &[(Arc<Service>, Vec<Warning>)],
        allocations: &Allocations,
        released: &[(IpAddr, String)],
    ) -> Result<(), ControlError> {
        let (mut errors, mut reported) = (Vec::new(), BTreeMap::new());
        for (service, warnings) in users {
            let allocated = allocations.by_owner.get(&services::owner(service));
            let (key, mut warnings) = (Key::of(&**service), warnings.clone());
            if let Some(Err(shortage)) = allocated {
                warnings.push(services::sync_failed(&shortage.to_string()));
            }
            for warning in &warnings {
                if self
                    .reported
                    .lock()
                    .get(&key)
                    .is_none_or(|before| !before.contains(warning))
                {
                    self.recorder.warning(&**service, warning.0, warning.1.clone());
                }
            }
            reported.insert(key, warnings);
            let addresses = allocated.and_then(|allocated| allocated.as_deref().ok());
            errors.extend(self.set_status(service, addresses.unwrap_or_default()).await.err());
        }
        *self.reported.lock() = reported;
        for (address, user) in released {
            let name = user.strip_prefix("Service/").and_then(|name| name.split_once('/'));
            let service =
                name.and_then(|(namespace, name)| self.context.cache.get::<Service>(&Key::new(namespace, name)));
            let lists_it = |service: &Arc<Service>| {
                services::current_ingress(service)
                    .iter()
                    .any(|entry| entry.ip == Some(address.to_string()))
            };
            if let Some(service) = service.filter(lists_it) {
                errors.extend(self.set_status(&service, &[]).await.err());
            }
        }
        ControlError::partial("update the status of Services", users.len() + released.len(), errors).map_or(Ok(()), Err)
    }
}

/// Returns the addresses of all members. A new leader has only the Node of a member that is down.
fn member_addresses(context: &ControllerContext) -> BTreeSet<IpAddr> {
    let nodes = context.cache.all::<Node>();
    let listed = nodes.iter().filter_map(|node| node.status.as_ref()?.addresses.as_ref());
    let internal = listed.flatten().filter(|address| address.type_ == "InternalIP");
    let reports = context
        .deps
        .members
        .nodes()
        .into_iter()
        .filter_map(|member| member.report);
    internal
        .filter_map(|address| address.address.parse().ok())
        .chain(reports.flat_map(|report| report.internal_addresses))
        .collect()
}

/// Returns the namespaces whose Services have each external IP.
fn external_users(cache: &Cache) -> BTreeMap<IpAddr, BTreeSet<String>> {
    let mut users: BTreeMap<IpAddr, BTreeSet<String>> = BTreeMap::new();
    for service in cache.all::<Service>() {
        for address in external_ips(&service) {
            let namespaces = users.entry(address).or_default();
            namespaces.extend(service.metadata.namespace.clone());
        }
    }
    users
}

/// Fails if an address's Lease cannot be decoded, because the address would count as free.
fn stored_assignments(cache: &Cache) -> Result<BTreeMap<IpAddr, Assignment>, ControlError> {
    for key in cache.unreadable::<Lease>() {
        if *key.namespace == *SYSTEM && key.name.starts_with(LEASE_PREFIX) {
            cache.check_readable::<Lease>(&key)?;
        }
    }
    Ok(assignments(&cache.in_namespace::<Lease>(SYSTEM)))
}

/// Returns the assignments that the Leases of kube-system record.
pub(crate) fn assignments(leases: &[Arc<Lease>]) -> BTreeMap<IpAddr, Assignment> {
    let assignment = |lease: &Arc<Lease>| {
        let annotations = lease.metadata.annotations.as_ref()?;
        let address = annotations
            .get(ADDRESS_ANNOTATION)?
            .parse()
            .ok()
            .filter(|address| lease_key(*address) == Key::of(&**lease))?;
        let holder = lease
            .spec
            .as_ref()
            .and_then(|spec| spec.holder_identity.clone())
            .filter(|holder| !holder.is_empty());
        let owner = annotations.get(OWNER_ANNOTATION)?.clone();
        let sharers = annotations
            .get(SHARERS_ANNOTATION)
            .into_iter()
            .flat_map(|list| list.split(','));
        let sharers = sharers.map(str::to_owned).collect();
        Some((address, Assignment { owner, sharers, holder }))
    };
    leases.iter().filter_map(assignment).collect()
}

impl Reconciler for Allocator {
    const NAME: &'static str = "virtual-ips";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().signal(self.trigger.0.subscribe());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let cache = Arc::clone(&self.context.cache);
        cache.wait_for_sync().await?;
        let (mut hosts, requests) = (self.hosts.borrow().clone(), self.requests.borrow().clone());
        for host in &mut hosts {
            let node = cache.get::<Node>(&Key::new("", &host.name));
            host.is_drained = node.as_deref().is_some_and(is_drained);
        }
        let Some(mut requests) = requests.filter(|_| cache.get::<Namespace>(&Key::new("", SYSTEM)).is_some()) else {
            return Ok(Requeue::OnChange);
        };
        let (pool, api_vip) = self.settings(&hosts).await?;
        let stored = stored_assignments(&cache)?;
        let unreadable = cache.unreadable::<Service>();
        let unknown = unreadable.iter().filter(|key| cache.get::<Service>(key).is_none());
        let unknown = Vec::from_iter(unknown.map(|key| format!("Service/{key}")));
        requests.extend(plan::reservations(&stored, &unknown));
        let mut users = Vec::new();
        if self.serves_services
            && let Some(pool) = &pool
        {
            for service in cache
                .all::<Service>()
                .into_iter()
                .filter(|service| services::is_balancer(service) && uses_pool(service, &cache))
            {
                let mut warnings = Vec::new();
                if service.metadata.deletion_timestamp.is_none() {
                    match services::request(&service, &cache, pool, &stored, &hosts, &mut warnings) {
                        Ok(request) => requests.push(request),
                        Err(problem) => warnings.push(services::sync_failed(&problem)),
                    }
                }
                users.push((service, warnings));
            }
        }
        let (allocations, wanted) = plan::plan(&View {
            pool: pool.as_ref(),
            api_vip,
            requests: &requests,
            stored: &stored,
            hosts: &hosts,
            taken: &member_addresses(&self.context),
            external: &external_users(&cache),
        });
        for (service, warnings) in &mut users {
            if let Some(Ok(addresses)) = allocations.by_owner.get(&services::owner(service)) {
                warnings.extend(
                    addresses
                        .iter()
                        .filter_map(|address| services::outside_networks(*address, &hosts)),
                );
            }
        }
        let changed = wanted.iter().filter(|(address, new)| stored.get(address) != Some(new));
        let removed = stored.keys().filter(|address| !wanted.contains_key(address));
        let writes: Vec<_> = changed
            .map(|(address, new)| self.store(*address, Some(new)))
            .chain(removed.map(|address| self.store(*address, None)))
            .collect();
        futures_util::future::try_join_all(writes).await?;
        let holders = wanted
            .iter()
            .filter_map(|(address, assignment)| Some((*address, assignment.holder.clone()?)));
        self.feed.set_holders(holders.collect(), api_vip);
        publish(&self.allocations, Some(allocations.clone()));
        let mut released = Vec::new();
        for (address, old) in &stored {
            let gone = old.users().filter(|user| !allocations.by_owner.contains_key(*user));
            released.extend(gone.map(|user| (*address, user.clone())));
        }
        self.update_services(&users, &allocations, &released).await?;
        let errors = unreadable
            .iter()
            .filter_map(|key| cache.check_readable::<Service>(key).err());
        let total = users.len() + unreadable.len();
        ControlError::partial("Services", total, errors.collect()).map_or(Ok(Requeue::OnChange), Err)
    }
}
