//! Built-in load balancer for Services of type LoadBalancer, which uses the nodes' own IPs instead of a cloud provider.
//!
//! Each node's service proxy accepts traffic for the addresses in `status.loadBalancer`, so this controller only
//! publishes node addresses there. To use another load balancer, set the Service's `loadBalancerClass`, or set the
//! annotation [`ENABLE_ANNOTATION`] to `false` on the Service, on its Namespace, or on kube-system for the whole
//! cluster.

mod plan;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, EventRecorder, Key, Members, Reconciler, Requeue, TypedClient,
    UsedPort, Watches, WorkQueue,
};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde_json::json;

pub use self::plan::{CLASS, external_ips, is_eligible_node, is_excluded_node};
use self::plan::{NoAddress, View};
use crate::slice::service_of;

/// Annotation that disables this load balancer, or enables it again in a narrower scope.
pub const ENABLE_ANNOTATION: &str = "engenho.io/node-load-balancer";
const SYSTEM: &str = "kube-system";
/// The ConfigMap in kube-system with the cluster's virtual IP settings, and the key of the address pool in it.
pub const ADDRESS_SETTINGS: &str = "engenho-addresses";
/// See [`ADDRESS_SETTINGS`].
pub const POOL_KEY: &str = "lb-pool";

/// The service controller.
pub(crate) struct NodeLoadBalancer {
    cache: Arc<Cache>,
    objects: TypedClient,
    recorder: EventRecorder,
    members: Arc<dyn Members>,
    queue: Arc<OnceLock<Arc<WorkQueue>>>,
    /// Last result for each Service, which Events have reported: addresses were assigned, perhaps without a node on
    /// which a port is in use, or the error.
    known: Mutex<BTreeMap<Key, Result<Option<UsedPort>, NoAddress>>>,
}

impl NodeLoadBalancer {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            cache: context.cache.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder(Self::NAME),
            members: context.deps.members.clone(),
            queue: Arc::default(),
            known: Mutex::default(),
        }
    }

    /// Returns the task that enqueues the Services when the ports in use on the nodes change. Never returns.
    pub(crate) fn follow_ports(&self) -> impl Future<Output = ()> + Send + use<> {
        let (members, cache, queue) = (self.members.clone(), self.cache.clone(), self.queue.clone());
        let (mut changes, mut before) = (members.watch(), members.used_ports());
        async move {
            while changes.changed().await.is_ok() {
                let now = members.used_ports();
                if let Some(queue) = queue.get().filter(|_| now != before) {
                    keys(&balanced(&cache)).into_iter().for_each(|key| queue.add(key));
                }
                before = now;
            }
            std::future::pending().await
        }
    }

    async fn write(
        &self,
        service: &Service,
        ingress: &[k8s_openapi::api::core::v1::LoadBalancerIngress],
    ) -> Result<(), ControlError> {
        let ingress = if ingress.is_empty() {
            json!(null)
        } else {
            json!(ingress)
        };
        let patch = json!({
            "metadata": {"uid": service.metadata.uid},
            "status": {"loadBalancer": {"ingress": ingress}},
        });
        self.objects
            .merge::<Service>(&Key::of(service), "status", &patch)
            .await?;
        Ok(())
    }

    /// Clears the ingress addresses of a Service that this controller no longer manages, unless another load balancer
    /// set them.
    async fn release(&self, key: &Key, service: &Service) -> Result<(), ControlError> {
        let is_balanced = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer");
        let is_from_here = matches!(self.known.lock().get(key), Some(Ok(_)));
        if !plan::ingress(service).is_empty() && (is_from_here || !is_balanced) {
            self.write(service, &[]).await?;
        }
        self.known.lock().remove(key);
        Ok(())
    }
}

/// Returns whether this controller manages the Service's load balancer.
fn is_ours(service: &Service, cache: &Cache) -> bool {
    is_built_in(service, cache) && !uses_pool(service, cache)
}

/// Returns whether the Service gets its address from the pool, instead of the nodes' addresses.
pub fn uses_pool(service: &Service, cache: &Cache) -> bool {
    let has_class = service
        .spec
        .as_ref()
        .is_some_and(|spec| spec.load_balancer_class.is_some());
    let settings = cache.get::<ConfigMap>(&Key::new(SYSTEM, ADDRESS_SETTINGS));
    let has_pool =
        settings.is_some_and(|settings| settings.data.as_ref().is_some_and(|data| data.contains_key(POOL_KEY)));
    has_pool && !has_class && is_built_in(service, cache)
}

/// Returns whether the Service is left to no other load balancer.
fn is_built_in(service: &Service, cache: &Cache) -> bool {
    let option = |metadata: &ObjectMeta| -> Option<bool> {
        let value = metadata.annotations.as_ref()?.get(ENABLE_ANNOTATION)?;
        Some(value != "false")
    };
    let of_namespace = |name: &str| option(&cache.get::<Namespace>(&Key::new("", name))?.metadata);
    let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
    plan::is_wanted(service)
        && option(&service.metadata)
            .or_else(|| of_namespace(namespace))
            .or_else(|| of_namespace(SYSTEM))
            .unwrap_or(true)
}

fn balanced(cache: &Cache) -> Vec<Arc<Service>> {
    let mut services = cache.all::<Service>();
    services.retain(|service| plan::is_wanted(service));
    services
}

fn keys(services: &[Arc<Service>]) -> Vec<Key> {
    services.iter().map(|service| Key::of(&**service)).collect()
}

/// Returns the changed Service, and any Services that may be waiting for ports that it released.
fn service_changed(change: &Change<Service>, cache: &Cache) -> Vec<Key> {
    let mut all = vec![change.key.clone()];
    let before = change
        .before
        .as_deref()
        .filter(|before| !plan::ingress(before).is_empty() || external_ips(before).next().is_some());
    let Some(before) = before else { return all };
    let same = |after: &Service| {
        plan::ingress(after) == plan::ingress(before)
            && plan::ports(after) == plan::ports(before)
            && external_ips(after).eq(external_ips(before))
    };
    if !change.after.as_deref().is_some_and(same) {
        let mut others = balanced(cache);
        let released = plan::ports(before);
        others.retain(|other| !plan::ports(other).is_disjoint(&released));
        all.extend(keys(&others));
    }
    all
}

impl Reconciler for NodeLoadBalancer {
    const NAME: &'static str = "service-controller";
    /// A single worker, so that each reconcile sees the addresses and ports already assigned to other Services.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        self.queue.get_or_init(|| on.queue().clone());
        on.watches::<Service>(service_changed);
        on.watches::<ConfigMap>(|change, cache| match (&*change.key.namespace, &*change.key.name) {
            (SYSTEM, ADDRESS_SETTINGS) => keys(&balanced(cache)),
            _ => Vec::new(),
        });
        on.watches::<Node>(|change, cache| {
            let external_addresses = |node: &Option<Arc<Node>>| node.as_deref().and_then(plan::external_addresses);
            match external_addresses(&change.before) == external_addresses(&change.after) {
                true => Vec::new(),
                false => keys(&balanced(cache)),
            }
        });
        on.watches::<EndpointSlice>(|change, cache| {
            let service = change.latest().and_then(|slice| service_of(slice));
            let service = service.filter(|key| {
                let service = cache.get::<Service>(key);
                service.is_some_and(|service| plan::is_wanted(&service))
            });
            service.into_iter().collect()
        });
        on.watches::<Namespace>(|change, cache| {
            let option = |namespace: &Option<Arc<Namespace>>| -> Option<String> {
                namespace
                    .as_ref()?
                    .metadata
                    .annotations
                    .as_ref()?
                    .get(ENABLE_ANNOTATION)
                    .cloned()
            };
            if option(&change.before) == option(&change.after) {
                return Vec::new();
            }
            let mut services = balanced(cache);
            let name = &*change.key.name;
            services.retain(|service| name == SYSTEM || service.metadata.namespace.as_deref() == Some(name));
            keys(&services)
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(service) = self.cache.get::<Service>(key) else {
            self.known.lock().remove(key);
            return Ok(Requeue::OnChange);
        };
        if !is_ours(&service, &self.cache) || service.metadata.deletion_timestamp.is_some() {
            self.release(key, &service).await?;
            return Ok(Requeue::OnChange);
        }
        let mut slices = self.cache.by_index::<EndpointSlice>(&key.name);
        slices.retain(|slice| service_of(slice).as_ref() == Some(key));
        let mut others = self.cache.all::<Service>();
        others.retain(|other| {
            (is_ours(other, &self.cache) || external_ips(other).next().is_some()) && Key::of(&**other) != *key
        });
        let members = self.members.nodes().into_iter();
        let api_ports: Vec<u16> = members.filter_map(|member| Some(member.report?.api?.port())).collect();
        let (nodes, used_ports) = (self.cache.all::<Node>(), self.members.used_ports());
        let view = View {
            service: &service,
            nodes: &nodes,
            slices: &slices,
            others: &others,
            api_ports: &api_ports,
            used_ports: &used_ports,
        };
        let (planned, conflict) = (plan::plan(&view), plan::conflicts(&view).first().copied().cloned());
        let before = plan::ingress(&service);
        let wanted = planned.as_deref().unwrap_or_default();
        if before != wanted {
            self.write(&service, wanted).await?;
        }
        match planned {
            Ok(wanted) => {
                let last = self.known.lock().insert(key.clone(), Ok(conflict.clone()));
                if let Some(used) = conflict.as_ref().filter(|_| last != Some(Ok(conflict.clone()))) {
                    let message = format!(
                        "The load balancer does not forward every port: {}",
                        plan::describe(used)
                    );
                    self.recorder.warning(&*service, "PortReserved", message);
                }
                if before.is_empty() {
                    self.recorder
                        .normal(&*service, "EnsuredLoadBalancer", "Ensured load balancer");
                } else if before != wanted {
                    let message = "Updated load balancer with new hosts";
                    self.recorder.normal(&*service, "UpdatedLoadBalancer", message);
                }
            }
            Err(why) => {
                let last = self.known.lock().insert(key.clone(), Err(why.clone()));
                if last.as_ref() == Some(&Err(why.clone())) {
                    return Ok(Requeue::OnChange);
                }
                match why {
                    NoAddress::NoNodes => self
                        .recorder
                        .warning(&*service, "UnAvailableLoadBalancer", why.to_string()),
                    why => {
                        let message = format!("Error syncing load balancer: {why}");
                        self.recorder.warning(&*service, "SyncLoadBalancerFailed", message);
                    }
                }
            }
        }
        Ok(Requeue::OnChange)
    }
}
