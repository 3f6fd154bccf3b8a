//! Controller of the Service `kube-dns`, which Helm charts look up to find the cluster DNS.
//!
//! The Service has no endpoints, because every node serves DNS on its cluster IP locally. Only under a network plugin
//! that enforces policies does it get [pods](crate::dns_pods).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::users::DNS_CONTROLLER;
use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Pod, Service, ServicePort, ServiceSpec};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::{dns_pods, pods};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kube-dns";
/// Marks the Service as ours, and keeps kube-proxy and Cilium from rejecting its traffic for lack of endpoints.
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
const OURS: &str = "engenho-dns";
/// Allows pods for DNS if it is `true`. A Service of an earlier release lacks it, because its cluster's policies may
/// name the node instead.
const DNS_PODS: &str = "engenho.io/dns-pods";
/// Maximum number of pods that one reconcile queries, and the interval between attempts.
const PROBES_MAX: usize = 3;
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The cluster DNS IP is the tenth address of the Service CIDR.
const OFFSET: u32 = 10;

pub(crate) struct DnsService {
    cache: Arc<Cache>,
    objects: TypedClient,
    recorder: EventRecorder,
    /// The cluster IP; `None` if the Service is disabled.
    address: Option<IpAddr>,
}

impl DnsService {
    pub(crate) fn new(context: &ControllerContext, is_wanted: bool) -> Self {
        Self {
            cache: context.cache.clone(),
            objects: context.client_as("engenho-dns", DNS_CONTROLLER),
            recorder: context.recorder_as("engenho-dns", DNS_CONTROLLER),
            address: address(context.deps.api.service_cidr()).filter(|_| is_wanted),
        }
    }

    async fn patch(&self, patch: Value) -> Result<(), ControlError> {
        let key = Key::new(NAMESPACE, NAME);
        self.objects.merge::<Service>(&key, "", &patch).await.map(drop)
    }

    async fn create_unless_taken(&self) -> Result<(), ControlError> {
        let Some(address) = self.address.map(|address| address.to_string()) else {
            return Ok(());
        };
        let has_address = |service: &Arc<Service>| {
            let mut specs = service.spec.iter();
            specs.any(|spec| spec.cluster_ip.as_ref() == Some(&address))
        };
        if self.cache.get::<Namespace>(&Key::new("", NAMESPACE)).is_some()
            && !self.cache.all::<Service>().iter().any(has_address)
        {
            self.objects.create(&service(&address)).await?;
        }
        Ok(())
    }

    /// Creates the pods, and leaves the Service to the proxies while one of them is ready.
    async fn run_pods(&self, service: &Service, address: IpAddr, ready: &[Arc<Pod>]) -> Result<Requeue, ControlError> {
        let key = Key::new(NAMESPACE, dns_pods::NAME);
        if self.cache.get::<DaemonSet>(&key).is_none() {
            self.objects.create(&dns_pods::daemon_set(address)).await?;
        }
        if self.cache.get::<NetworkPolicy>(&key).is_none() {
            self.objects.create(&dns_pods::policy()).await?;
        }
        if !has_selector(service) {
            let spec = json!({"selector": {"k8s-app": NAME}, "trafficDistribution": "PreferSameNode"});
            self.patch(json!({"spec": spec})).await?;
        }
        let is_local = label(&service.metadata, PROXY_NAME) == Some(OURS);
        if ready.is_empty() {
            if !is_local {
                self.patch(json!({"metadata": {"labels": {PROXY_NAME: OURS}}})).await?;
            }
            let message = "no pod of the DaemonSet engenho-dns is ready, so the nodes answer; policies that allow only \
                the kube-dns pods block DNS meanwhile";
            self.recorder.warning(service, "DNSPodsNotReady", message);
        } else if is_local {
            let mut is_proven = false;
            let ips = Vec::from_iter(ready.iter().filter_map(|pod| pods::addresses(pod).next()));
            for ip in ips.into_iter().take(PROBES_MAX) {
                is_proven = is_proven || dns_pods::resolves((ip, 53).into(), address).await;
            }
            if !is_proven {
                let message = "the pods of the DaemonSet engenho-dns do not answer the leader, so the nodes answer; \
                    allow those pods to receive on port 53, and to reach their node on port 10253";
                self.recorder.warning(service, "DNSPodsNotAnswering", message);
                return Ok(Requeue::After(PROBE_INTERVAL));
            }
            self.patch(json!({"metadata": {"labels": {PROXY_NAME: null}}})).await?;
        }
        Ok(Requeue::OnChange)
    }

    /// Returns whether the DaemonSet of DNS pods exists.
    fn has_pods(&self) -> bool {
        let set = self.cache.get::<DaemonSet>(&Key::new(NAMESPACE, dns_pods::NAME));
        set.is_some_and(|set| is_of_dns_pods(&set.metadata))
    }

    async fn remove_pods(&self) -> Result<(), ControlError> {
        let key = Key::new(NAMESPACE, dns_pods::NAME);
        if self.has_pods() {
            if self.cache.get::<NetworkPolicy>(&key).is_some() {
                self.objects.delete::<NetworkPolicy>(&key, &Delete::default()).await?;
            }
            self.objects.delete::<DaemonSet>(&key, &Delete::default()).await?;
        }
        Ok(())
    }
}

/// Returns whether this is the Service `kube-dns` without pods. Endpoints that remain from its selector are stale.
pub(crate) fn is_without_pods(service: &Service) -> bool {
    let metadata = &service.metadata;
    metadata.namespace.as_deref() == Some(NAMESPACE)
        && metadata.name.as_deref() == Some(NAME)
        && label(metadata, PROXY_NAME) == Some(OURS)
        && !has_selector(service)
}

fn label<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.labels.as_ref()?.get(key).map(String::as_str)
}

fn is_of_dns_pods(metadata: &ObjectMeta) -> bool {
    label(metadata, dns_pods::NAME_LABEL) == Some(dns_pods::NAME)
}

fn has_selector(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.selector.is_some())
}

fn address(service_cidr: &str) -> Option<IpAddr> {
    let range: ipnet::IpNet = service_cidr.split(',').next()?.trim().parse().ok()?;
    let address = match range.network() {
        IpAddr::V4(first) => IpAddr::V4((first.to_bits() + OFFSET).into()),
        IpAddr::V6(first) => IpAddr::V6((first.to_bits() + u128::from(OFFSET)).into()),
    };
    range.contains(&address).then_some(address)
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
            annotations: Some([(DNS_PODS.to_owned(), "true".to_owned())].into()),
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
        on.reads::<Pod>().reads::<NetworkPolicy>();
        on.singleton()
            .kind::<DaemonSet>()
            .prefix(storage_key::in_namespace(storage_key::PODS, NAMESPACE))
            .key(storage_key::namespaced(
                storage_key::NETWORK_POLICIES,
                NAMESPACE,
                dns_pods::NAME,
            ))
            .prefix(storage_key::in_namespace(storage_key::SERVICES, NAMESPACE))
            .key(storage_key::cluster_scoped(storage_key::NAMESPACES, NAMESPACE));
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let key = Key::new(NAMESPACE, NAME);
        let Some(existing) = self.cache.get::<Service>(&key) else {
            match self.address {
                Some(_) => self.create_unless_taken().await?,
                None => self.remove_pods().await?,
            }
            return Ok(Requeue::OnChange);
        };
        let mode = existing.metadata.annotations.as_ref().and_then(|all| all.get(DNS_PODS));
        if mode.is_none() && label(&existing.metadata, PROXY_NAME) != Some(OURS) {
            self.remove_pods().await?;
            return Ok(Requeue::OnChange);
        }
        let mut ready = self.cache.in_namespace::<Pod>(NAMESPACE);
        ready.retain(|pod| {
            label(&pod.metadata, "k8s-app") == Some(NAME) && pods::is_ready(pod) && !pods::is_terminating(pod)
        });
        let has_other_pods = has_selector(&existing) && ready.iter().any(|pod| !is_of_dns_pods(&pod.metadata));
        let wants_pods = mode.is_some_and(|mode| mode == "true")
            && !has_other_pods
            && self
                .cache
                .all::<DaemonSet>()
                .iter()
                .any(|set| dns_pods::enforces_policies(set));
        match self.address {
            Some(address) if wants_pods => return self.run_pods(&existing, address, &ready).await,
            _ if self.has_pods() && !has_other_pods => {
                let spec = json!({"selector": null, "trafficDistribution": null});
                self.patch(json!({"metadata": {"labels": {PROXY_NAME: OURS}}, "spec": spec}))
                    .await?;
            }
            // A CoreDNS manifest was applied over the Service, so hand it over.
            _ if has_selector(&existing) => {
                self.patch(json!({"metadata": {"labels": {PROXY_NAME: null}, "annotations": {DNS_PODS: null}}}))
                    .await?;
            }
            None => self.objects.delete::<Service>(&key, &Delete::default()).await?,
            Some(_) => {}
        }
        self.remove_pods().await?;
        Ok(Requeue::OnChange)
    }
}
