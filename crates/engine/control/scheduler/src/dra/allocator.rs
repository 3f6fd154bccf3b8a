//! The allocator of one scheduling attempt: a pod's unallocated claims as a flat list of requests, and the search
//! budget.
//!
//! Upstream bounds the search by a timeout. This crate reads no clock, so the bound is a number of steps.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use engenho_apimachinery::quantity::amounts::Amounts;
use k8s_openapi::api::resource::v1::{
    AllocationResult, CapacityRequirements, DeviceConstraint, DeviceRequest, DeviceSelector, DeviceToleration,
    ResourceClaim,
};

use super::gates::Gates;
use super::pools::{Pools, WidePools};
use super::search::Search;
use super::{Expression, claims, result};
use crate::cluster::devices::{ClassInfo, DeviceRef, Devices};
use crate::cluster::{Cluster, NodeInfo};
use crate::resources;

/// Steps of the budget for each millisecond of `filterTimeout`. One step is one check of one device.
const STEPS_PER_MS: u64 = 200;
/// Steps that a node gets even when earlier nodes have used up the budget.
const NODE_STEPS_MIN: u64 = 20_000;
/// Additional guaranteed steps for each of the node's devices.
const DEVICE_STEPS_MIN: u64 = 4;
/// Steps charged for evaluating a selector, and the units of its estimated CEL cost that add one more.
const EVALUATION_STEPS: u64 = 10;
const CEL_COST_PER_STEP: u64 = 10;
/// Steps charged for compiling one byte of a request's selector.
const COMPILATION_STEPS_PER_BYTE: u64 = 20;

/// Cause of a failed allocation on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The node's free devices do not satisfy the claims.
    NoSolution,
    /// There is no solution, and one of the node's pools is invalid.
    InvalidPools,
    /// The search budget ran out.
    TimedOut,
    /// A claim, class or pool is faulty. This aborts the scheduling attempt.
    Error(String),
}

/// One way to satisfy a request: its `exactly`, or one of its `firstAvailable` subrequests.
pub(super) struct Alternative {
    /// Index of its claim.
    pub claim: usize,
    /// `request` or `request/subrequest`.
    pub name: String,
    pub class: Arc<ClassInfo>,
    selectors: Vec<Expression>,
    /// `None` for allocation mode `All`.
    pub count: Option<usize>,
    pub admin_access: bool,
    pub tolerations: Vec<DeviceToleration>,
    /// `capacity.requests`.
    pub capacity: Amounts,
    /// Indexes of the constraints that apply to it.
    pub constraints: Vec<usize>,
}

/// A `matchAttribute` or `distinctAttribute` constraint.
pub(super) struct Constraint {
    pub attribute: String,
    pub is_distinct: bool,
}

impl Alternative {
    /// Returns whether all NoSchedule and NoExecute taints of a device are tolerated.
    pub(crate) fn tolerates(&self, device: DeviceRef<'_>) -> bool {
        device
            .taints()
            .filter(|taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute"))
            .all(|taint| {
                self.tolerations
                    .iter()
                    .any(|toleration| claims::tolerates(toleration, taint))
            })
    }

    /// Returns whether the `requests` of a constraint or configuration cover this alternative. Empty covers all.
    pub(crate) fn is_among(&self, requests: Option<&[String]>) -> bool {
        let parent = self.name.split_once('/').map_or(&*self.name, |(parent, _)| parent);
        let requests = requests.unwrap_or_default();
        requests.is_empty() || requests.iter().any(|name| *name == self.name || name == parent)
    }
}

/// The fields that `exactly` and a subrequest have in common.
struct Wanted<'a> {
    name: String,
    class: &'a str,
    selectors: Option<&'a [DeviceSelector]>,
    mode: Option<&'a str>,
    count: Option<i64>,
    admin_access: bool,
    tolerations: Option<&'a [DeviceToleration]>,
    capacity: Option<&'a CapacityRequirements>,
}

fn alternatives_of(request: &DeviceRequest) -> Vec<Wanted<'_>> {
    if let Some(exactly) = &request.exactly {
        return vec![Wanted {
            name: request.name.clone(),
            class: &exactly.device_class_name,
            selectors: exactly.selectors.as_deref(),
            mode: exactly.allocation_mode.as_deref(),
            count: exactly.count,
            tolerations: exactly.tolerations.as_deref(),
            capacity: exactly.capacity.as_ref(),
            admin_access: exactly.admin_access == Some(true),
        }];
    }
    let subrequests = request.first_available.iter().flatten();
    subrequests
        .map(|subrequest| Wanted {
            name: format!("{}/{}", request.name, subrequest.name),
            class: &subrequest.device_class_name,
            selectors: subrequest.selectors.as_deref(),
            mode: subrequest.allocation_mode.as_deref(),
            count: subrequest.count,
            tolerations: subrequest.tolerations.as_deref(),
            capacity: subrequest.capacity.as_ref(),
            admin_access: false,
        })
        .collect()
}

/// Allocates a pod's claims together, on one node at a time.
pub(crate) struct Allocator {
    pub(super) claims: Vec<Arc<ResourceClaim>>,
    /// The requests of all claims in order, each as a range of `alternatives`.
    pub(super) requests: Vec<Range<usize>>,
    pub(super) alternatives: Vec<Alternative>,
    pub(super) constraints: Vec<Constraint>,
    pub(super) gates: Gates,
    /// Selector results by alternative, slice serial and device index. Nodes that share devices share these.
    selected: RefCell<BTreeMap<(usize, u64, usize), bool>>,
    /// The capacity that other claims consume, by claim, slice serial and device index.
    consumed: RefCell<BTreeMap<(usize, u64, usize), Option<Amounts>>>,
    wide_pools: RefCell<WidePools>,
    steps_left: Rc<Cell<u64>>,
}

impl Allocator {
    /// Reads the requests of unallocated claims.
    ///
    /// # Errors
    /// A class is missing, or a claim uses an unsupported feature. The message names it.
    pub(crate) fn new(cluster: &Cluster, claims: Vec<Arc<ResourceClaim>>, timeout_ms: u64) -> Result<Self, String> {
        let mut allocator = Self {
            claims: Vec::new(),
            requests: Vec::new(),
            alternatives: Vec::new(),
            constraints: Vec::new(),
            selected: RefCell::default(),
            gates: Gates::new(cluster.features()),
            consumed: RefCell::default(),
            wide_pools: RefCell::default(),
            steps_left: Rc::new(Cell::new(timeout_ms.saturating_mul(STEPS_PER_MS))),
        };
        for (index, claim) in claims.iter().enumerate() {
            let Some(spec) = claims::devices(claim) else {
                continue;
            };
            let (key, first) = (claims::key_of(claim), allocator.alternatives.len());
            for request in spec.requests.iter().flatten() {
                allocator.add_request(&cluster.devices, index, &key, request)?;
            }
            allocator.add_constraints(&key, first, spec.constraints.as_deref().unwrap_or_default())?;
        }
        allocator.claims = claims;
        Ok(allocator)
    }

    /// Returns an allocator for these claims and one more. Both draw on the same budget.
    ///
    /// # Errors
    /// As [`Allocator::new`].
    pub(crate) fn with_claim(&self, cluster: &Cluster, claim: ResourceClaim) -> Result<Self, String> {
        let mut claims = self.claims.clone();
        claims.push(Arc::new(claim));
        let mut allocator = Self::new(cluster, claims, 0)?;
        allocator.steps_left = Rc::clone(&self.steps_left);
        Ok(allocator)
    }

    fn add_request(
        &mut self,
        devices: &Devices,
        claim: usize,
        key: &str,
        request: &DeviceRequest,
    ) -> Result<(), String> {
        if request.first_available.iter().flatten().next().is_some() && !self.gates.prioritized_list {
            return Err(format!(
                "resource claim {key}, request {}: has subrequests, but the DRAPrioritizedList feature is disabled",
                request.name
            ));
        }
        let first = self.alternatives.len();
        for wanted in alternatives_of(request) {
            let name = wanted.name;
            if wanted.capacity.is_some() && !self.gates.consumable_capacity {
                let what = "has capacity requests, but the DRAConsumableCapacity feature is disabled";
                return Err(format!("claim {key}, request {name}: {what}"));
            }
            let Some(class) = devices.class(wanted.class) else {
                return Err(format!("request {name}: device class {} does not exist", wanted.class));
            };
            let count = match wanted.mode {
                None | Some("ExactCount") => Some(usize::try_from(wanted.count.unwrap_or(1)).unwrap_or(usize::MAX)),
                Some("All") => None,
                Some(mode) => return Err(format!("claim {key}, request {name}: unsupported count mode {mode}")),
            };
            self.alternatives.push(Alternative {
                claim,
                name,
                class: Arc::clone(class),
                selectors: Expression::list(wanted.selectors),
                count,
                admin_access: wanted.admin_access,
                tolerations: wanted.tolerations.unwrap_or_default().to_vec(),
                capacity: resources::read(wanted.capacity.and_then(|capacity| capacity.requests.as_ref())),
                constraints: Vec::new(),
            });
        }
        if self.alternatives.len() == first {
            return Err(format!(
                "resource claim {key}, request {}: unknown request type",
                request.name
            ));
        }
        self.requests.push(first..self.alternatives.len());
        Ok(())
    }

    /// Attaches a claim's constraints to its alternatives, which start at index `first`.
    fn add_constraints(&mut self, key: &str, first: usize, constraints: &[DeviceConstraint]) -> Result<(), String> {
        for (at, constraint) in constraints.iter().enumerate() {
            let distinct = constraint
                .distinct_attribute
                .as_ref()
                .filter(|_| self.gates.consumable_capacity);
            let Some(attribute) = constraint.match_attribute.as_ref().or(distinct) else {
                return Err(format!(
                    "claim {key}, constraint #{at}: empty constraint (unsupported constraint type?)"
                ));
            };
            for alternative in &mut self.alternatives[first..] {
                if alternative.is_among(constraint.requests.as_deref()) {
                    alternative.constraints.push(self.constraints.len());
                }
            }
            self.constraints.push(Constraint {
                attribute: attribute.clone(),
                is_distinct: constraint.match_attribute.is_none(),
            });
        }
        Ok(())
    }

    /// Returns the claims, in the order of [`Allocator::allocate`]'s results.
    pub(crate) fn claims(&self) -> &[Arc<ResourceClaim>] {
        &self.claims
    }

    /// Returns one allocation for each claim, from the devices that the node can reach.
    ///
    /// # Errors
    /// There is no allocation for all claims together, or the search did not finish.
    pub(crate) fn allocate(&self, devices: &Devices, node: &NodeInfo) -> Result<Vec<AllocationResult>, Failure> {
        if self.claims.is_empty() {
            return Ok(Vec::new());
        }
        let pools = self.start_node(devices, node);
        match (Search::new(self, devices, &pools).run(), &pools.invalid) {
            (Ok(picks), _) => result::allocations(self, &picks, &node.name),
            (Err(Failure::NoSolution), Some(_)) if self.gates.whole_pools => Err(Failure::InvalidPools),
            (Err(Failure::NoSolution), Some(invalid)) => Err(Failure::Error(format!(
                "pool {} is invalid: duplicate device name {}",
                invalid.pool,
                invalid.duplicate.unwrap_or_default()
            ))),
            (Err(failure), _) => Err(failure),
        }
    }

    /// Returns how many of a node's devices the first request selects, and how many of those are allocated.
    ///
    /// # Errors
    /// A selector failed, or the budget ran out.
    pub(crate) fn count_devices(&self, devices: &Devices, node: &NodeInfo) -> Result<(i64, i64), Failure> {
        let (mut total, mut allocated) = (0, 0);
        for found in self.start_node(devices, node).devices {
            if self.selects(0, found)? {
                total += 1;
                allocated += i64::from(devices.holds().is_held(found.id()));
            }
        }
        Ok((total, allocated))
    }

    /// Gathers a node's pools, and grants its guaranteed steps.
    fn start_node<'a>(&self, devices: &'a Devices, node: &NodeInfo) -> Pools<'a> {
        let pools = Pools::gather(devices, node, self.gates, &mut self.wide_pools.borrow_mut());
        let least = NODE_STEPS_MIN + DEVICE_STEPS_MIN * pools.devices.len() as u64;
        self.steps_left.set(self.steps_left.get().max(least));
        pools
    }

    /// Returns the capacity of a device that other claims consume, or `None` if one has the whole device.
    pub(super) fn consumed_by_others(&self, devices: &Devices, claim: usize, found: DeviceRef<'_>) -> Option<Amounts> {
        let sum = || {
            devices
                .holds()
                .consumed_by_others(found.id(), claims::uid_of(&self.claims[claim]))
        };
        let mut known = self.consumed.borrow_mut();
        known
            .entry((claim, found.slice.serial, found.index))
            .or_insert_with(sum)
            .clone()
    }

    /// Takes steps from the budget.
    pub(super) fn spend(&self, steps: u64) -> Result<(), Failure> {
        let left = self.steps_left.get().checked_sub(steps).ok_or(Failure::TimedOut)?;
        self.steps_left.set(left);
        Ok(())
    }

    /// Returns `namespace/name` of a claim, by its index.
    pub(super) fn key(&self, claim: usize) -> String {
        claims::key_of(&self.claims[claim])
    }

    /// Returns whether a device passes the selectors of an alternative's class, and then the alternative's own.
    pub(super) fn selects(&self, index: usize, found: DeviceRef<'_>) -> Result<bool, Failure> {
        // Ignoring the fields of a disabled feature would hand out unusable devices.
        if (!self.gates.partitionable && !found.counters().is_empty())
            || (!self.gates.binding_conditions && found.has_binding_conditions())
        {
            return Ok(false);
        }
        let key = (index, found.slice.serial, found.index);
        if let Some(known) = self.selected.borrow().get(&key) {
            return Ok(*known);
        }
        let alternative = &self.alternatives[index];
        let class = &alternative.class;
        let class_name = || format!("class {}", class.object.metadata.name.as_deref().unwrap_or_default());
        let mut selected = self.evaluate(&class.selectors, found, class_name)?;
        if selected {
            // Class selectors stay compiled between attempts. Charging for them would make the outcome depend on
            // history.
            let bytes: usize = alternative.selectors.iter().map(Expression::uncompiled_bytes).sum();
            self.spend(COMPILATION_STEPS_PER_BYTE * bytes as u64)?;
            alternative
                .selectors
                .iter()
                .for_each(|selector| _ = selector.compiled());
            selected = self.evaluate(&alternative.selectors, found, || {
                format!("claim {}", self.key(alternative.claim))
            })?;
        }
        self.selected.borrow_mut().insert(key, selected);
        Ok(selected)
    }

    /// Evaluates selectors in order until one is false. `source` names their object in errors.
    fn evaluate(
        &self,
        selectors: &[Expression],
        found: DeviceRef<'_>,
        source: impl Fn() -> String,
    ) -> Result<bool, Failure> {
        for (at, expression) in selectors.iter().enumerate() {
            let failed = |stage: &str, error: &dyn std::fmt::Display| {
                Failure::Error(format!("{}: selector #{at}: CEL {stage} error: {error}", source()))
            };
            let selector = expression.compiled().map_err(|error| failed("compile", error))?;
            self.spend(
                EVALUATION_STEPS + selector.estimated_cost().min(engenho_cel::device::COST_MAX) / CEL_COST_PER_STEP,
            )?;
            if !selector
                .matches(found.cel())
                .map_err(|error| failed("runtime", &error))?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
