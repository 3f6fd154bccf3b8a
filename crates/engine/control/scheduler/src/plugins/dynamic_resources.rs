//! DynamicResources (DRA) plugin: a node must reach the devices of a pod's allocated ResourceClaims and have devices
//! for the rest.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use engenho_apimachinery::node_terms;
use engenho_apimachinery::selector::NodeTerm;
use engenho_features::{Feature, KubernetesVersion};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};

use crate::cluster::{Cluster, NodeId, NodeInfo};
use crate::dra::claims::{self, ClaimBinding, ClaimName, Deallocation};
use crate::dra::extended::{self, Backed};
use crate::dra::{Allocator, Failure, binding_conditions};
use crate::framework::{ExtensionPoint, Filter, IncomingPod, Plugin, PreFilterResult, Rejection, Score, scale};
use crate::profile::{Args, Profile};

/// The API's limit on `firstAvailable`, and the score of a request's first choice.
const SUBREQUESTS_MAX: i64 = 8;

/// Claims with their new allocations on one node.
type Allocations = Vec<(Arc<ResourceClaim>, AllocationResult)>;

/// The state for a pod with extended resources that DeviceClasses provide.
struct Extended {
    pod: Pod,
    backed: Backed,
    /// The claim of an earlier attempt.
    existing: Option<Arc<ResourceClaim>>,
    /// Set if that claim is allocated and the pod's status names it. Otherwise PostFilter must delete it.
    is_reusable: bool,
    /// An allocator for each set of resources that nodes need from DRA.
    allocators: RefCell<BTreeMap<Backed, Result<Rc<Allocator>, String>>>,
}

impl Extended {
    fn of(cluster: &Cluster, pod: &IncomingPod<'_>) -> Option<Self> {
        let backed = extended::backed(cluster, &pod.class.needs.requests);
        if backed.is_empty() {
            return None;
        }
        let existing = cluster.devices.extended_claim(pod.pod);
        let is_reusable = existing.is_some_and(|claim| {
            claims::allocation(claim).is_some()
                && claim.metadata.deletion_timestamp.is_none()
                && claim.metadata.name.as_deref() == claims::extended_name(pod.pod)
        });
        Some(Self {
            pod: pod.pod.clone(),
            backed,
            existing: existing.cloned(),
            is_reusable,
            allocators: RefCell::default(),
        })
    }

    /// Returns `base` with the claim that the pod needs on a node, or `None` if it needs no new claim there.
    fn allocator(
        &self,
        cluster: &Cluster,
        node: &NodeInfo,
        base: &Allocator,
    ) -> Result<Option<Rc<Allocator>>, Rejection> {
        let backed = extended::on_node(&self.backed, node);
        if let Some(claim) = &self.existing {
            if self.is_reusable && extended::plan(&self.pod, &backed).0 == claims::requests(claim) {
                return Ok(None);
            }
            return Err(Rejection::unresolvable("cannot schedule extended resource claim"));
        }
        if backed.is_empty() {
            return Ok(None);
        }
        let mut allocators = self.allocators.borrow_mut();
        let allocator = allocators.entry(backed).or_insert_with_key(|backed| {
            let (requests, _) = extended::plan(&self.pod, backed);
            base.with_claim(cluster, extended::placeholder(&self.pod, requests))
                .map(Rc::new)
        });
        allocator.clone().map(Some).map_err(Rejection::unresolvable)
    }
}

/// The plugin's state for one scheduling attempt.
pub(crate) struct DeviceClaims {
    /// Claims that are allocated already, each with the nodes that reach its devices (`None`: all).
    allocated: Vec<(Arc<ResourceClaim>, Option<Vec<NodeTerm>>)>,
    allocator: Allocator,
    extended: Option<Extended>,
    /// Cached allocator result for each node. Preemption filters again, and evicting pods does not change the result.
    by_node: RefCell<BTreeMap<NodeId, Result<Allocations, Rejection>>>,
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

pub(crate) fn pre_filter(cluster: &Cluster, pod: &IncomingPod<'_>, args: &Args) -> Result<PreFilterResult, Rejection> {
    let found = resolve(cluster, pod.pod).map_err(Rejection::unresolvable)?;
    let extended = Extended::of(cluster, pod);
    if found.is_empty() && extended.is_none() {
        return Ok(PreFilterResult::skip());
    }
    let (mut allocated, mut pending) = (Vec::new(), Vec::new());
    let reused = extended
        .as_ref()
        .filter(|state| state.is_reusable)
        .and_then(|state| state.existing.as_ref());
    for claim in found.into_iter().chain(reused) {
        if let Some(allocation) = claims::allocation(claim) {
            if claims::reserved_for(claim).len() >= claims::RESERVED_FOR_MAX && !claims::is_reserved_for(claim, pod.pod)
            {
                return Err(Rejection::unresolvable("resourceclaim in use"));
            }
            let has_failed = binding_conditions::are_enabled(cluster.features())
                && binding_conditions::are_met(claim, cluster.now_unix_ms, args.binding_timeout_ms).is_err();
            // No node matches an empty list of terms, so PostFilter deallocates a claim whose devices failed.
            let terms = if has_failed {
                Some(Vec::new())
            } else {
                allocation.node_selector.as_ref().map(|selector| node_terms!(selector))
            };
            allocated.push((Arc::clone(claim), terms));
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
        extended,
        allocator: Allocator::new(cluster, pending, args.filter_timeout_ms).map_err(Rejection::unresolvable)?,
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
        match by_node.entry(node.id).or_insert_with(|| self.search(cluster, node)) {
            Ok(_) => Ok(()),
            Err(rejection) => Err(rejection.clone()),
        }
    }

    fn search(&self, cluster: &Cluster, node: &NodeInfo) -> Result<Allocations, Rejection> {
        let extended = match &self.extended {
            Some(extended) => extended.allocator(cluster, node, &self.allocator)?,
            None => None,
        };
        let allocator = extended.as_deref().unwrap_or(&self.allocator);
        match allocator.allocate(&cluster.devices, node) {
            Ok(allocations) => Ok(allocator.claims().iter().cloned().zip(allocations).collect()),
            Err(Failure::NoSolution) => Err(Rejection::unresolvable("cannot allocate all claims")),
            Err(Failure::InvalidPools) => Err(Rejection::unresolvable("invalid resource pools were encountered")),
            Err(Failure::TimedOut) => Err(Rejection::unresolvable("timed out trying to allocate devices")),
            Err(Failure::Error(message)) => Err(Rejection::error(message)),
        }
    }

    /// Reserve: returns the bindings that PreBind must write for a node that passed the filter.
    pub(crate) fn bindings(&self, node: NodeId) -> Vec<ClaimBinding> {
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
            let new = allocations.iter();
            bindings.extend(new.map(|(claim, allocation)| binding(claim, allocation, true)));
        }
        bindings
    }
}

/// Returns whether the plugin scores nodes in this cluster.
pub(crate) fn is_scored(cluster: &Cluster) -> bool {
    let features = cluster.features();
    features.version() >= KubernetesVersion::V1_36 && features.enabled(Feature::DRAPrioritizedList)
}

/// Returns the scorer that prefers nodes on which earlier subrequests are satisfied.
pub(crate) fn pre_score(cluster: &Cluster, state: &Rc<DeviceClaims>) -> Option<Box<dyn Score>> {
    is_scored(cluster).then(|| Box::new(Rc::clone(state)) as Box<dyn Score>)
}

fn preference(claim: &ResourceClaim, allocation: &AllocationResult) -> i64 {
    let results = claims::results(allocation).iter();
    let chosen: BTreeSet<(&str, &str)> = results.filter_map(|result| result.request.split_once('/')).collect();
    let ranks = claims::requests(claim).iter().filter_map(|request| {
        let mut subrequests = request.first_available.iter().flatten();
        subrequests.position(|subrequest| chosen.contains(&(request.name.as_str(), subrequest.name.as_str())))
    });
    ranks.map(|rank| SUBREQUESTS_MAX - rank as i64).sum()
}

impl Score for Rc<DeviceClaims> {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
        let by_node = self.by_node.borrow();
        let Some(Ok(new)) = by_node.get(&node.id) else {
            return 0;
        };
        let old = self
            .allocated
            .iter()
            .filter_map(|(claim, _)| Some(preference(claim, claims::allocation(claim)?)));
        new.iter()
            .map(|(claim, allocation)| preference(claim, allocation))
            .chain(old)
            .sum()
    }

    fn normalize(&self, _nodes: &[NodeId], scores: &mut [i64]) {
        scale(scores, false);
    }
}

/// PostFilter: returns the plugin's part of the message, and a claim to deallocate if one that no other pod uses ruled
/// out a node.
pub(crate) fn post_filter(state: Option<&DeviceClaims>, pod: &Pod) -> (&'static str, Option<Deallocation>) {
    let Some(state) = state else {
        return ("no new claims to deallocate", None);
    };
    let release = |claim: &ResourceClaim| Deallocation {
        key: claims::key_of(claim),
        resource_version: claim.metadata.resource_version.clone().unwrap_or_default(),
    };
    let is_unused = |claim: &ResourceClaim| {
        let mut consumers = claims::reserved_for(claim).iter();
        consumers.all(|consumer| Some(&consumer.uid) == pod.metadata.uid.as_ref())
    };
    let generated = state
        .extended
        .as_ref()
        .and_then(|extended| extended.existing.as_deref());
    if let Some(claim) = generated
        && is_unused(claim)
    {
        return ("deletion of ResourceClaim completed", Some(release(claim)));
    }
    for index in state.unavailable.borrow().iter() {
        let (claim, _) = &state.allocated[*index];
        if is_unused(claim) {
            return ("deallocation of ResourceClaim completed", Some(release(claim)));
        }
    }
    ("still not schedulable", None)
}
