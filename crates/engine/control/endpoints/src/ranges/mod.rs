//! ServiceCIDRs: the one that the cluster was made with, and that none goes while Services have addresses of it.
//!
//! Addresses need no repair: the API server writes and deletes each IPAddress in one transaction with its Service.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{Cache, ControlError, Frame, Key, Next, Objects, Reconciler, Recorder, Watching};
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR, ServiceCIDRSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use revoada_core::env::Clock;
use serde_json::json;

use self::plan::{Step, View};

/// Name of the ServiceCIDR that the cluster was made with.
const DEFAULT: &str = "kubernetes";
/// The label that says who takes addresses for Services.
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const ALLOCATOR: &str = "ipallocator.k8s.io";

/// The service CIDR controller.
pub(crate) struct Ranges {
    cache: Arc<Cache>,
    objects: Objects,
    /// Upstream's API server makes the default ServiceCIDR itself.
    server: Objects,
    recorder: Recorder,
    clock: Arc<dyn Clock>,
    /// Networks that the cluster was made with.
    configured: Vec<IpNet>,
}

impl Ranges {
    pub fn new(frame: &Frame) -> Self {
        let configured = frame.deps.api.options().service_cidr.split(',').filter_map(|cidr| {
            let network: IpNet = cidr.trim().parse().ok()?;
            Some(network.trunc())
        });
        Self {
            cache: frame.cache.clone(),
            objects: frame.objects(Self::NAME),
            server: frame.all_rights("kube-apiserver"),
            recorder: frame.recorder_as("service-cidr-controller", Self::NAME),
            clock: frame.deps.clock.clone(),
            configured: configured.collect(),
        }
    }

    async fn create_default(&self) -> Result<(), ControlError> {
        let range = ServiceCIDR {
            metadata: ObjectMeta {
                name: Some(DEFAULT.to_owned()),
                ..ObjectMeta::default()
            },
            spec: Some(ServiceCIDRSpec {
                cidrs: Some(self.configured.iter().map(IpNet::to_string).collect()),
            }),
            status: None,
        };
        self.server.create(&range).await?;
        Ok(())
    }
}

/// Whether an address was taken for a Service.
fn is_services(address: &IPAddress) -> bool {
    let labels = address.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(MANAGED_BY))
        .is_some_and(|by| by == ALLOCATOR)
}

impl Reconciler for Ranges {
    const NAME: &'static str = "service-cidrs-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.queue().add(Key::new("", DEFAULT));
        on.keys::<ServiceCIDR>(|change, cache| {
            // A new range, or one that changes, may set others free that are on their way out.
            let mut keys = ending(cache);
            keys.push(change.key.clone());
            keys
        });
        on.keys::<IPAddress>(|_, cache| ending(cache));
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(range) = self.cache.get::<ServiceCIDR>(key) else {
            if &*key.name == DEFAULT && !self.configured.is_empty() {
                self.create_default().await?;
            }
            return Ok(Next::OnChange);
        };
        let is_ending = range.metadata.deletion_timestamp.is_some();
        let taken = if is_ending {
            let mut addresses = self.cache.all::<IPAddress>();
            addresses.retain(|address| is_services(address));
            addresses
        } else {
            Vec::new()
        };
        let view = View {
            all: &self.cache.all::<ServiceCIDR>(),
            taken: &taken,
            now_unix_ms: self.clock.unix_ms(),
        };
        let metadata = json!({"uid": range.metadata.uid, "resourceVersion": range.metadata.resource_version});
        match plan::plan(&range, &view) {
            Step::None => {}
            Step::Wait(wait_ms) => return Ok(Next::After(Duration::from_millis(wait_ms))),
            Step::Finalizers(finalizers) => {
                let mut metadata = metadata;
                metadata["finalizers"] = json!(finalizers);
                self.objects
                    .merge::<ServiceCIDR>(key, "", &json!({"metadata": metadata}))
                    .await?;
            }
            Step::Conditions(conditions) => {
                let patch = json!({"metadata": metadata, "status": {"conditions": conditions}});
                let written = self.objects.merge::<ServiceCIDR>(key, "status", &patch).await;
                if let Err(error) = written {
                    if !error.is_conflict() && !is_ending {
                        let message = "The ServiceCIDR Status can not be set to Ready=True";
                        self.recorder.warning(&*range, "KubernetesServiceCIDRError", message);
                    }
                    return Err(error);
                }
            }
        }
        Ok(Next::OnChange)
    }
}

/// ServiceCIDRs that are being deleted.
fn ending(cache: &Cache) -> Vec<Key> {
    let ranges = cache.all::<ServiceCIDR>();
    let ending = ranges
        .iter()
        .filter(|range| range.metadata.deletion_timestamp.is_some());
    ending.map(|range| Key::of(&**range)).collect()
}
