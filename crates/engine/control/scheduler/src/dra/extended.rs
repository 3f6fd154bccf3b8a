//! Extended resources backed by DRA (KEP-5004): the ResourceClaim that the scheduler generates from a pod's requests.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerExtendedResourceRequest, Pod};
use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use super::claims::{self, ClaimBinding};
use crate::cluster::{Cluster, NodeInfo};
use crate::resources::{self, PodRequests, Resources};

/// Name of the claim until PreBind creates it. No stored claim can have it.
const PLACEHOLDER: &str = "<extended-resources>";

/// DeviceClass names by extended resource.
pub(crate) type Backed = BTreeMap<String, String>;

/// Returns the requested resources that a DeviceClass provides.
pub(crate) fn backed(cluster: &Cluster, requests: &Resources) -> Backed {
    let wanted = requests.others.iter().filter(|(_, amount)| **amount > 0);
    wanted
        .filter_map(|(name, _)| Some((name.clone(), cluster.device_class_of(name)?.to_owned())))
        .collect()
}

/// Leaves out the resources that a node provides through a device plugin.
pub(crate) fn on_node(backed: &Backed, node: &NodeInfo) -> Backed {
    let mut backed = backed.clone();
    backed.retain(|name, _| node.allocatable.of(name) <= 0);
    backed
}

/// Builds a request for `count` devices of a class.
pub(crate) fn request(name: String, class: &str, count: i64) -> DeviceRequest {
    DeviceRequest {
        name,
        exactly: Some(ExactDeviceRequest {
            device_class_name: class.to_owned(),
            allocation_mode: Some("ExactCount".to_owned()),
            count: Some(count),
            ..ExactDeviceRequest::default()
        }),
        first_available: None,
    }
}

/// Builds a pod's claim. Until it is created, it has a placeholder name and the pod's UID.
pub(crate) fn placeholder(pod: &Pod, requests: Vec<DeviceRequest>) -> ResourceClaim {
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        controller: Some(true),
        block_owner_deletion: None,
    };
    ResourceClaim {
        metadata: ObjectMeta {
            namespace: pod.metadata.namespace.clone(),
            name: Some(PLACEHOLDER.to_owned()),
            generate_name: Some(claims::extended_prefix(pod)),
            uid: pod.metadata.uid.clone(),
            annotations: Some([(claims::EXTENDED_ANNOTATION.to_owned(), "true".to_owned())].into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(ResourceClaimSpec {
            devices: Some(DeviceClaim {
                requests: Some(requests),
                ..DeviceClaim::default()
            }),
        }),
        status: None,
    }
}

/// One container's request for one resource.
struct Demand<'a> {
    container: &'a str,
    /// Name of the device request, if the container gets its own.
    request: String,
    count: i64,
    /// Set for regular containers and sidecars.
    is_long_lived: bool,
}

/// Returns the containers that request a resource, in the order in which they start.
fn demands<'a>(pod: &'a Pod, resource: &str) -> Vec<Demand<'a>> {
    let Some(spec) = &pod.spec else {
        return Vec::new();
    };
    let init = spec.init_containers.as_deref().unwrap_or_default();
    let demand = |(index, container): (usize, &'a Container)| {
        let requests = resources::read(container.resources.as_ref()?.requests.as_ref());
        let position = requests.keys().position(|name| name == resource)?;
        let count = requests.get(resource)?.value();
        (count > 0).then(|| Demand {
            container: &container.name,
            request: format!("container-{index}-request-{position}"),
            count,
            is_long_lived: index >= init.len() || container.restart_policy.as_deref() == Some("Always"),
        })
    };
    init.iter()
        .chain(&spec.containers)
        .enumerate()
        .filter_map(demand)
        .collect()
}

/// Returns the device requests for a pod's resources, and the containers that use each.
///
/// An init container borrows the devices of containers that start after it. One more request covers the largest
/// shortfall among the init containers.
pub(crate) fn plan(pod: &Pod, backed: &Backed) -> (Vec<DeviceRequest>, Vec<ContainerExtendedResourceRequest>) {
    let (mut requests, mut mappings) = (Vec::new(), Vec::new());
    for (resource, class) in backed {
        let demands = demands(pod, resource);
        // Each container with the request that it uses. `None` stands for the additional request.
        let mut uses: Vec<(&str, Option<&str>)> = Vec::new();
        for demand in demands.iter().filter(|demand| demand.is_long_lived) {
            requests.push(request(demand.request.clone(), class, demand.count));
            uses.push((demand.container, Some(demand.request.as_str())));
        }
        let (mut extra, mut extra_count) = ("", 0);
        for (at, demand) in demands.iter().enumerate().filter(|(_, demand)| !demand.is_long_lived) {
            let mut missing = demand.count;
            // More lenders than this exceed the claim's limit anyway.
            for lender in demands[at..]
                .iter()
                .filter(|later| later.is_long_lived)
                .take(claims::DEVICES_MAX)
            {
                uses.push((demand.container, Some(lender.request.as_str())));
                missing -= lender.count;
                if missing <= 0 {
                    break;
                }
            }
            if missing > 0 {
                uses.push((demand.container, None));
            }
            if missing > extra_count {
                (extra, extra_count) = (demand.request.as_str(), missing);
            }
        }
        if extra_count > 0 {
            requests.push(request(extra.to_owned(), class, extra_count));
        }
        mappings.extend(
            uses.into_iter()
                .map(|(container, name)| ContainerExtendedResourceRequest {
                    container_name: container.to_owned(),
                    resource_name: resource.clone(),
                    request_name: name.unwrap_or(extra).to_owned(),
                }),
        );
    }
    requests.sort_by(|a, b| a.name.cmp(&b.name));
    (requests, mappings)
}

/// The ResourceClaim that PreBind must create for a pod's extended resources.
#[derive(Debug, Clone, PartialEq)]
pub struct ExtendedClaim {
    /// Index of its binding, whose key and UID are placeholders.
    pub binding: usize,
    /// The object to create.
    pub claim: ResourceClaim,
    /// `requestMappings` of the pod's `extendedResourceClaimStatus`.
    pub mappings: Vec<ContainerExtendedResourceRequest>,
}

impl ExtendedClaim {
    /// Returns the claim that a placement needs, if any. The snapshot must be the one that decided it.
    pub fn of(cluster: &Cluster, pod: &Pod, node: &str, bindings: &[ClaimBinding]) -> Option<Self> {
        let binding = bindings.iter().position(|binding| binding.key.ends_with(PLACEHOLDER))?;
        let backed = backed(cluster, &PodRequests::new(pod).requests);
        let (requests, mappings) = plan(pod, &on_node(&backed, cluster.node_named(node)?));
        let mut claim = placeholder(pod, requests);
        (claim.metadata.name, claim.metadata.uid) = (None, None);
        claim.metadata.finalizers = Some(vec![claims::FINALIZER.to_owned()]);
        Some(Self {
            binding,
            claim,
            mappings,
        })
    }
}
