//! ServiceCIDR controller: creates the default ServiceCIDR, and blocks deletion of any whose IPs are in use.
//!
//! There is no IP repair loop, because the API server writes and deletes each IPAddress in the same transaction as its
//! Service.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
};
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR, ServiceCIDRSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use revoada_core::env::Clock;
use serde_json::json;

use self::plan::{Step, View};

/// Name of the default ServiceCIDR.
const DEFAULT: &str = "kubernetes";
/// Label that names the allocator of an IPAddress.
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const ALLOCATOR: &str = "ipallocator.k8s.io";

/// The ServiceCIDR controller.
pub(crate) struct ServiceCidrController {
    cache: Arc<Cache>,
    objects: TypedClient,
    /// Privileged client. Upstream creates the default ServiceCIDR in kube-apiserver.
    server: TypedClient,
    recorder: EventRecorder,
    clock: Arc<dyn Clock>,
    /// The cluster's configured Service CIDRs.
    configured: Vec<IpNet>,
}

impl ServiceCidrController {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let configured = context.deps.api.service_cidr().split(',').filter_map(|cidr| {
            let network: IpNet = cidr.trim().parse().ok()?;
            Some(network.trunc())
        });
        Self {
            cache: context.cache.clone(),
            objects: context.client(Self::NAME),
            server: context.privileged_client("kube-apiserver"),
            recorder: context.recorder_as("service-cidr-controller", Self::NAME),
            clock: context.deps.clock.clone(),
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

/// Returns whether an IPAddress was allocated for a Service.
fn is_service_ip(address: &IPAddress) -> bool {
    let labels = address.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(MANAGED_BY))
        .is_some_and(|by| by == ALLOCATOR)
}

impl Reconciler for ServiceCidrController {
    const NAME: &'static str = "service-cidrs-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.queue().add(Key::new("", DEFAULT));
        on.watches::<ServiceCIDR>(|change, cache| {
            // A new or changed ServiceCIDR may cover the IPs of terminating ones and unblock them.
            let mut keys = terminating(cache);
            keys.push(change.key.clone());
            keys
        });
        on.watches::<IPAddress>(|_, cache| terminating(cache));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(range) = self.cache.get::<ServiceCIDR>(key) else {
            if &*key.name == DEFAULT && !self.configured.is_empty() {
                self.create_default().await?;
            }
            return Ok(Requeue::OnChange);
        };
        let is_terminating = range.metadata.deletion_timestamp.is_some();
        let taken = if is_terminating {
            let mut addresses = self.cache.all::<IPAddress>();
            addresses.retain(|address| is_service_ip(address));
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
            Step::Wait(wait_ms) => return Ok(Requeue::After(Duration::from_millis(wait_ms))),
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
                    if !error.is_conflict() && !is_terminating {
                        let message = "The ServiceCIDR Status can not be set to Ready=True";
                        self.recorder.warning(&*range, "KubernetesServiceCIDRError", message);
                    }
                    return Err(error);
                }
            }
        }
        Ok(Requeue::OnChange)
    }
}

/// Returns the keys of the terminating ServiceCIDRs.
fn terminating(cache: &Cache) -> Vec<Key> {
    let ranges = cache.all::<ServiceCIDR>();
    let terminating = ranges
        .iter()
        .filter(|range| range.metadata.deletion_timestamp.is_some());
    terminating.map(|range| Key::of(&**range)).collect()
}
