//! DynamicResources (DRA) plugin: a node must reach the devices of a pod's allocated ResourceClaims and have devices
//! for the rest.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use engenho_apimachinery::node_terms;
use engenho_apimachinery::selector::NodeTerm;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};

use crate::cluster::{Cluster, NodeId, NodeInfo};
use crate::dra::claims::{self, ClaimBinding, ClaimName, Deallocation};
use crate::dra::{Allocator, Failure};
use crate::framework::{ExtensionPoint, Filter, IncomingPod, Plugin, PreFilterResult, Rejection};
use crate::profile::{Args, Profile};

/// The plugin's state for one scheduling attempt.
pub struct DeviceClaims {
    /// Claims that are allocated already, each with the nodes that reach its devices (`None`: all).
    allocated: Vec<(Arc<ResourceClaim>, Option<Vec<NodeTerm>>)>,
    allocator: Allocator,
    /// Cached allocator result for each node. Preemption filters again, and evicting pods does not change the result.
    by_node: RefCell<BTreeMap<NodeId, Result<Vec<AllocationResult>, Failure>>>,
    /// Indexes of the allocated claims that ruled out a node.
    unavailable: RefCell<BTreeSet<usize>>,
}

/// Returns the pod's claims, each once, or why one of them cannot be used.
fn resolve<'a>(cluster: &'a Cluster, pod: &Pod) -> Result<Vec<&'a Arc<ResourceClaim>>, String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    for entry in claims::entries(pod) {
        let (name, is_generated) = match ClaimName::of(pod, entry) {
            ClaimName::External(name) => (name, false),
            ClaimName::Generated(name) => (name, true),
            ClaimName::NotNeeded => continue,
            ClaimName::NotCreated => {
                return Err(format!("pod \"{namespace}/{pod_name}\": ResourceClaim not created yet"));
            }
        };
        let key = format!("{namespace}/{name}");
        let Some(claim) = cluster.devices.claim(&key) else {
            return Err(format!("could not find ResourceClaim \"{key}\""));
        };
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(format!("resourceclaim \"{name}\" is being deleted"));
        }
        if is_generated && !claims::is_owned_by(claim, pod) {
            return Err(format!(
                "ResourceClaim {key} was not created for pod {namespace}/{pod_name} (pod is not owner)"
            ));
        }
        if seen.insert(name) {
            found.push(claim);
        }
    }
    Ok(found)
}

/// PreEnqueue: returns whether a pod must stay gated because one of its ResourceClaims is missing or unusable.
pub fn awaits_claims(cluster: &Cluster, profile: &Profile, pod: &Pod) -> bool {
    !claims::entries(pod).is_empty()
        && profile.has(ExtensionPoint::PreEnqueue, Plugin::DynamicResources)
        && resolve(cluster, pod).is_err()
}

pub fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> Result<PreFilterResult, Rejection> {
    let found = resolve(cluster, pod.pod).map_err(Rejection::unresolvable)?;
    if found.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    let (mut allocated, mut pending) = (Vec::new(), Vec::new());
    for claim in found {
        if let Some(allocation) = claims::allocation(claim) {
            if claims::reserved_for(claim).len() >= claims::RESERVED_FOR_MAX && !claims::is_reserved_for(claim, pod.pod)
            {
                return Err(Rejection::unresolvable("resourceclaim in use"));
            }
            allocated.push((
                Arc::clone(claim),
                allocation.node_selector.as_ref().map(|selector| node_terms!(selector)),
            ));
            continue;
        }
        let key = claims::key_of(claim);
        if cluster.devices.is_being_allocated(&key, claims::uid_of(claim)) {
            return Err(Rejection::unresolvable(format!(
                "resource claim {key} is in the process of being allocated"
            )));
        }
        pending.push(Arc::clone(claim));
    }
    let state = Rc::new(DeviceClaims {
        allocated,
        allocator: Allocator::new(&cluster.devices, pending, args.filter_timeout_ms)
            .map_err(Rejection::unresolvable)?,
        by_node: RefCell::default(),
        unavailable: RefCell::default(),
    });
    Ok(PreFilterResult {
        device_claims: Some(Rc::clone(&state)),
        ..PreFilterResult::filter(state)
    })
}

impl Filter for Rc<DeviceClaims> {
    fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        self.allocate(cluster, node)?;
        let mut result = Ok(());
        for (index, (_, terms)) in self.allocated.iter().enumerate() {
            let reaches = |terms: &Vec<NodeTerm>| terms.iter().any(|term| term.matches(&node.name, &node.labels));
            if !terms.as_ref().is_none_or(reaches) {
                self.unavailable.borrow_mut().insert(index);
                result = Err(Rejection::unresolvable("resourceclaim not available on the node"));
            }
        }
        result
    }

    fn copy(&self) -> Box<dyn Filter> {
        Box::new(Rc::clone(self))
    }
}

impl DeviceClaims {
    fn allocate(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        let mut by_node = self.by_node.borrow_mut();
        let answer = by_node.entry(node.id);
        match answer.or_insert_with(|| self.allocator.allocate(&cluster.devices, node)) {
            Ok(_) => Ok(()),
            Err(Failure::NoSolution) => Err(Rejection::unresolvable("cannot allocate all claims")),
            Err(Failure::TimedOut) => Err(Rejection::unresolvable("timed out trying to allocate devices")),
            Err(Failure::Error(message)) => Err(Rejection::error(message.clone())),
        }
    }

    /// Reserve: returns the bindings that PreBind must write for a node that passed the filter.
    pub fn bindings(&self, node: NodeId) -> Vec<ClaimBinding> {
        let binding = |claim: &ResourceClaim, allocation: &AllocationResult, is_new: bool| ClaimBinding {
            key: claims::key_of(claim),
            uid: claims::uid_of(claim).to_owned(),
            allocation: allocation.clone(),
            is_new,
        };
        let allocated = self.allocated.iter();
        let mut bindings: Vec<_> = allocated
            .filter_map(|(claim, _)| Some(binding(claim, claims::allocation(claim)?, false)))
            .collect();
        if let Some(Ok(allocations)) = self.by_node.borrow().get(&node) {
            let new = self.allocator.claims().iter().zip(allocations);
            bindings.extend(new.map(|(claim, allocation)| binding(claim, allocation, true)));
        }
        bindings
    }
}

/// PostFilter: returns the plugin's part of the message, and a claim to deallocate if one that no other pod uses ruled
/// out a node.
pub fn post_filter(state: Option<&DeviceClaims>, pod: &Pod) -> (&'static str, Option<Deallocation>) {
    let Some(state) = state else {
        return ("no new claims to deallocate", None);
    };
    for index in state.unavailable.borrow().iter() {
        let (claim, _) = &state.allocated[*index];
        let mut consumers = claims::reserved_for(claim).iter();
        if consumers.all(|consumer| Some(&consumer.uid) == pod.metadata.uid.as_ref()) {
            let deallocation = Deallocation {
                key: claims::key_of(claim),
                resource_version: claim.metadata.resource_version.clone().unwrap_or_default(),
            };
            return ("deallocation of ResourceClaim completed", Some(deallocation));
        }
    }
    ("still not schedulable", None)
}
