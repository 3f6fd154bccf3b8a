//! Controller of the Service `kube-dns`, which Helm charts look up to find the cluster DNS.
//!
//! The Service has no endpoints: every node serves DNS on its cluster IP locally.

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, Key, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::core::v1::{Namespace, Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";
/// Marks the Service as ours, and keeps kube-proxy and Cilium from rejecting its traffic for lack of endpoints.
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
const OURS: &str = "engenho-dns";
/// The cluster DNS IP is the tenth address of the Service CIDR.
const OFFSET: u32 = 10;

pub(crate) struct DnsService {
    cache: Arc<Cache>,
    objects: TypedClient,
    /// The cluster IP; `None` if the Service is disabled.
    address: Option<String>,
}

impl DnsService {
    pub fn new(context: &ControllerContext, is_wanted: bool) -> Self {
        Self {
            cache: context.cache.clone(),
            objects: context.client_as("engenho-dns", engenho_controller_runtime::roles::DNS_CONTROLLER),
            address: address(&context.deps.api.options().service_cidr).filter(|_| is_wanted),
        }
    }
}

fn address(service_cidr: &str) -> Option<String> {
    let range: ipnet::IpNet = service_cidr.split(',').next()?.trim().parse().ok()?;
    let address = match range.network() {
        std::net::IpAddr::V4(first) => std::net::IpAddr::V4((first.to_bits() + OFFSET).into()),
        std::net::IpAddr::V6(first) => std::net::IpAddr::V6((first.to_bits() + u128::from(OFFSET)).into()),
    };
    range.contains(&address).then(|| address.to_string())
}

fn service(address: &str) -> Service {
    let port = |(name, protocol): (&str, &str)| ServicePort {
        name: Some(name.to_owned()),
        port: 53,
        protocol: Some(protocol.to_owned()),
        ..ServicePort::default()
    };
    let labels = [("k8s-app", NAME), (PROXY_NAME, OURS)];
    Service {
        metadata: ObjectMeta {
            name: Some(NAME.to_owned()),
            namespace: Some(NAMESPACE.to_owned()),
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            cluster_ip: Some(address.to_owned()),
            ports: Some([("dns", "UDP"), ("dns-tcp", "TCP")].map(port).into()),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

impl Reconciler for DnsService {
    const NAME: &'static str = "dns-service";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<Service>().reads::<Namespace>();
        on.singleton()
            .prefix(storage_key::in_namespace(storage_key::SERVICES, NAMESPACE))
            .key(storage_key::cluster_scoped(storage_key::NAMESPACES, NAMESPACE));
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let key = Key::new(NAMESPACE, NAME);
        let Some(existing) = self.cache.get::<Service>(&key) else {
            let has_address = |service: &Arc<Service>| {
                service
                    .spec
                    .as_ref()
                    .is_some_and(|spec| spec.cluster_ip == self.address)
            };
            let is_possible = self.cache.get::<Namespace>(&Key::new("", NAMESPACE)).is_some()
                && !self.cache.all::<Service>().iter().any(has_address);
            if let Some(address) = self.address.as_ref().filter(|_| is_possible) {
                self.objects.create(&service(address)).await?;
            }
            return Ok(Requeue::OnChange);
        };
        let label = existing
            .metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get(PROXY_NAME));
        if label.is_none_or(|label| label != OURS) {
            return Ok(Requeue::OnChange);
        }
        if existing.spec.as_ref().is_some_and(|spec| spec.selector.is_some()) {
            // A CoreDNS manifest was applied over the Service, so hand it over.
            let patch = json!({"metadata": {"labels": {PROXY_NAME: null}}});
            self.objects.merge::<Service>(&key, "", &patch).await?;
        } else if self.address.is_none() {
            self.objects.delete::<Service>(&key, &Delete::default()).await?;
        }
        Ok(Requeue::OnChange)
    }
}
