//! Services of type LoadBalancer without a cloud: the nodes themselves are the load balancer.
//!
//! Each node's service proxy takes what comes for an address in `status.loadBalancer`, so that all there is to do is to
//! say which nodes' addresses those are. Where another load balancer is to do it, Services name its class, or the
//! annotation [`OPTION`] says `false`: on the Service, its Namespace, or the Namespace kube-system for the whole cluster.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, Change, ControlError, Frame, Key, Members, Next, Objects, Reconciler, Recorder, Watching,
};
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde_json::json;

use self::plan::{NoAddress, View};
use crate::slice::service_of;

/// The annotation that turns this off, or on again for a part.
const OPTION: &str = "engenho.io/node-load-balancer";
const SYSTEM: &str = "kube-system";

/// The service controller.
pub(crate) struct Balancer {
    cache: Arc<Cache>,
    objects: Objects,
    recorder: Recorder,
    members: Arc<dyn Members>,
    /// Services that have addresses from here, and those that were told why they have none.
    known: Mutex<BTreeMap<Key, Result<(), NoAddress>>>,
}

impl Balancer {
    pub fn new(frame: &Frame) -> Self {
        Self {
            cache: frame.cache.clone(),
            objects: frame.objects(Self::NAME),
            recorder: frame.recorder(Self::NAME),
            members: frame.deps.members.clone(),
            known: Mutex::default(),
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

    /// A Service that is no longer ours loses the addresses that we gave it, and no others.
    async fn let_go(&self, key: &Key, service: &Service) -> Result<(), ControlError> {
        let is_balanced = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer");
        let is_from_here = matches!(self.known.lock().get(key), Some(Ok(())));
        if !plan::ingress(service).is_empty() && (is_from_here || !is_balanced) {
            self.write(service, &[]).await?;
        }
        self.known.lock().remove(key);
        Ok(())
    }
}

/// Whether a Service is reached at the nodes.
fn is_ours(service: &Service, cache: &Cache) -> bool {
    let option = |metadata: &ObjectMeta| -> Option<bool> {
        let value = metadata.annotations.as_ref()?.get(OPTION)?;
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

/// The Service itself, and those that may have waited for what it gives up.
fn service_changed(change: &Change<Service>, cache: &Cache) -> Vec<Key> {
    let mut all = vec![change.key.clone()];
    let before = change
        .before
        .as_deref()
        .filter(|before| !plan::ingress(before).is_empty());
    let Some(before) = before else { return all };
    let same =
        |after: &Service| plan::ingress(after) == plan::ingress(before) && plan::ports(after) == plan::ports(before);
    if !change.after.as_deref().is_some_and(same) {
        let mut others = balanced(cache);
        others.retain(|other| !plan::ports(other).is_disjoint(&plan::ports(before)));
        all.extend(keys(&others));
    }
    all
}

impl Reconciler for Balancer {
    const NAME: &'static str = "service-controller";
    /// One after the other: each sees which addresses and ports the others have.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Service>(service_changed);
        on.keys::<Node>(|change, cache| {
            let offered = |node: &Option<Arc<Node>>| node.as_deref().and_then(plan::offered);
            match offered(&change.before) == offered(&change.after) {
                true => Vec::new(),
                false => keys(&balanced(cache)),
            }
        });
        on.keys::<EndpointSlice>(|change, cache| {
            let service = change.latest().and_then(|slice| service_of(slice));
            let service = service.filter(|key| {
                let service = cache.get::<Service>(key);
                service.is_some_and(|service| plan::is_wanted(&service) && plan::is_local(&service))
            });
            service.into_iter().collect()
        });
        on.keys::<Namespace>(|change, cache| {
            let option = |namespace: &Option<Arc<Namespace>>| -> Option<String> {
                namespace.as_ref()?.metadata.annotations.as_ref()?.get(OPTION).cloned()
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

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(service) = self.cache.get::<Service>(key) else {
            self.known.lock().remove(key);
            return Ok(Next::OnChange);
        };
        if !is_ours(&service, &self.cache) || service.metadata.deletion_timestamp.is_some() {
            self.let_go(key, &service).await?;
            return Ok(Next::OnChange);
        }
        let mut slices = Vec::new();
        if plan::is_local(&service) {
            slices = self.cache.placed::<EndpointSlice>(&key.name);
            slices.retain(|slice| service_of(slice).as_ref() == Some(key));
        }
        let mut others = balanced(&self.cache);
        others.retain(|other| Key::of(&**other) != *key && is_ours(other, &self.cache));
        let members = self.members.nodes().into_iter();
        let api_ports: Vec<u16> = members.filter_map(|member| Some(member.report?.api?.port())).collect();
        let planned = plan::plan(&View {
            service: &service,
            nodes: &self.cache.all::<Node>(),
            slices: &slices,
            others: &others,
            api_ports: &api_ports,
        });
        let before = plan::ingress(&service);
        let wanted = planned.as_deref().unwrap_or_default();
        if before != wanted {
            self.write(&service, wanted).await?;
        }
        match planned {
            Ok(wanted) => {
                self.known.lock().insert(key.clone(), Ok(()));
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
                    return Ok(Next::OnChange);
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
        Ok(Next::OnChange)
    }
}
