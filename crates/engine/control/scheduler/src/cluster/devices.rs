//! DRA state of the snapshot: ResourceClaims, ResourceSlices, DeviceClasses, DeviceTaintRules, and the claim that holds
//! each device.
//!
//! A device is held from the decision that allocates it. The in-flight hold ends only when the write of the allocation
//! has shown up in the claim or can no longer succeed, so no device is allocated twice. A new leader needs none of this
//! state: it starts from all committed claims, and the old leader's writes are fenced.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use engenho_apimachinery::node_terms;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_apimachinery::selector::NodeTerm;
use engenho_cel::device::{Attribute, Device as CelDevice};
use k8s_openapi::api::core::v1::{NodeSelector, Pod};
use k8s_openapi::api::resource::v1::{
    Device, DeviceAttribute, DeviceClass, DeviceTaint, DeviceTaintRule, ResourceClaim, ResourceSlice,
};

use super::NodeInfo;
use super::holds::{Hold, Holds, device_id};
use crate::dra::claims::{self, ClaimBinding};
use crate::dra::{Expression, counters};

/// Index key of the slices that are not local to one node.
const SHARED: &str = "";
/// Prefix of the extended resource that every DeviceClass provides under its own name.
const CLASS_RESOURCE_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// The API server keeps this many characters of a `generateName`.
const GENERATE_NAME_MAX: usize = 58;

/// A DeviceClass and its selectors.
#[derive(Debug)]
pub(crate) struct ClassInfo {
    pub object: Arc<DeviceClass>,
    pub selectors: Vec<Expression>,
}

/// A ResourceSlice, prepared for allocation.
#[derive(Debug)]
pub(crate) struct SliceInfo {
    pub object: Arc<ResourceSlice>,
    /// Unique among all versions of all slices.
    pub serial: u64,
    /// `spec.nodeSelector`.
    terms: Vec<NodeTerm>,
    /// By position in `spec.devices`.
    devices: Vec<DeviceInfo>,
}

/// The derived data of one device.
#[derive(Debug)]
struct DeviceInfo {
    id: String,
    /// Built once a selector needs it.
    cel: OnceLock<CelDevice>,
    counters: Amounts,
    /// The device's own `nodeSelector`.
    terms: Vec<NodeTerm>,
    /// The DeviceTaintRules that select the device.
    rules: Vec<Arc<DeviceTaintRule>>,
}

/// One device of a slice.
#[derive(Clone, Copy)]
pub(crate) struct DeviceRef<'a> {
    pub slice: &'a SliceInfo,
    /// Position in `spec.devices`.
    pub index: usize,
    pub device: &'a Device,
}

/// An allocation that was decided and has not shown up in its claim.
#[derive(Debug, Clone)]
struct InFlight {
    claim_uid: String,
    holds: Vec<Hold>,
    /// `None` while the pod is being bound. Afterwards, the resourceVersion that the write was conditional on.
    written_on: Option<u64>,
}

/// The scheduler's view of dynamic resource allocation.
#[derive(Debug, Clone, Default)]
pub struct Devices {
    /// By `namespace/name`.
    claims: BTreeMap<String, Arc<ResourceClaim>>,
    classes: BTreeMap<String, Arc<ClassInfo>>,
    slices: BTreeMap<String, Arc<SliceInfo>>,
    rules: BTreeMap<String, Arc<DeviceTaintRule>>,
    /// Slice names by `spec.nodeName`, or under [`SHARED`].
    by_node: BTreeMap<String, BTreeSet<String>>,
    serial: u64,
    /// Slice names by `driver/pool`.
    by_pool: BTreeMap<String, BTreeSet<String>>,
    /// The holds of stored and in-flight allocations.
    holds: Holds,
    /// By the claim's `namespace/name`.
    in_flight: BTreeMap<String, Vec<InFlight>>,
}

fn holds_of(claim: &ResourceClaim) -> Vec<Hold> {
    Hold::list(claims::uid_of(claim), claims::allocation(claim))
}

fn terms_of(selector: Option<&NodeSelector>) -> Vec<NodeTerm> {
    selector.map(|selector| node_terms!(selector)).unwrap_or_default()
}

fn unindex(index: &mut BTreeMap<String, BTreeSet<String>>, key: &str, name: &str) {
    if let Some(names) = index.get_mut(key) {
        names.remove(name);
        if names.is_empty() {
            index.remove(key);
        }
    }
}

impl SliceInfo {
    /// Returns the slice's devices in their published order.
    pub(crate) fn devices(&self) -> impl Iterator<Item = DeviceRef<'_>> {
        let devices = self.object.spec.devices.iter().flatten().enumerate();
        devices.map(|(index, device)| DeviceRef {
            slice: self,
            index,
            device,
        })
    }

    /// Returns `driver/pool`.
    pub(crate) fn pool_id(&self) -> String {
        format!("{}/{}", self.object.spec.driver, self.object.spec.pool.name)
    }

    fn selects_per_device(&self) -> bool {
        self.object.spec.per_device_node_selection == Some(true)
    }

    /// Returns `spec.nodeName`, if set.
    pub(crate) fn node_name(&self) -> Option<&str> {
        self.object.spec.node_name.as_deref().filter(|name| !name.is_empty())
    }
}

impl<'a> DeviceRef<'a> {
    /// Returns `driver/pool/device`.
    pub(crate) fn id(&self) -> &'a str {
        &self.slice.devices[self.index].id
    }

    /// Returns the shared counters that the device consumes.
    pub(crate) fn counters(&self) -> &'a Amounts {
        &self.slice.devices[self.index].counters
    }

    /// Returns the device's own taints, and those of DeviceTaintRules.
    pub(crate) fn taints(&self) -> impl Iterator<Item = &'a DeviceTaint> + use<'a> {
        let rules = self.slice.devices[self.index].rules.iter();
        let own = self.device.taints.iter().flatten();
        own.chain(rules.map(|rule| &rule.spec.taint))
    }

    /// Returns whether the device has binding conditions.
    pub(crate) fn has_binding_conditions(&self) -> bool {
        self.device.binding_conditions.iter().flatten().next().is_some()
    }

    /// Returns the `nodeName` and `nodeSelector` that apply: the device's own, or its slice's.
    pub(crate) fn node_selection(&self) -> (Option<&'a str>, Option<&'a NodeSelector>) {
        if self.slice.selects_per_device() {
            (self.device.node_name.as_deref(), self.device.node_selector.as_ref())
        } else {
            (self.slice.node_name(), self.slice.object.spec.node_selector.as_ref())
        }
    }

    /// Returns whether a node that reaches the slice also reaches this device.
    pub(crate) fn reaches(&self, node: &NodeInfo) -> bool {
        let terms = &self.slice.devices[self.index].terms;
        !self.slice.selects_per_device()
            || self.device.all_nodes == Some(true)
            || self.device.node_name.as_deref() == Some(&*node.name)
            || terms.iter().any(|term| term.matches(&node.name, &node.labels))
    }

    /// Returns an attribute by its fully qualified name. In the driver's own domain it may be published without one.
    pub(crate) fn attribute(&self, name: &str) -> Option<&'a DeviceAttribute> {
        let attributes = self.device.attributes.as_ref()?;
        let short = || {
            name.strip_prefix(self.slice.object.spec.driver.as_str())?
                .strip_prefix('/')
        };
        attributes.get(name).or_else(|| attributes.get(short()?))
    }

    /// Returns the value of the CEL variable `device`.
    pub(crate) fn cel(&self) -> &'a CelDevice {
        self.slice.devices[self.index].cel.get_or_init(|| {
            let mut cel = CelDevice::new(&self.slice.object.spec.driver)
                .with_allow_multiple_allocations(self.device.allow_multiple_allocations == Some(true));
            for (name, attribute) in self.device.attributes.iter().flatten() {
                let value = (attribute.int.map(Attribute::Int))
                    .or(attribute.bool.map(Attribute::Bool))
                    .or_else(|| attribute.string.clone().map(Attribute::String))
                    .or_else(|| attribute.version.clone().map(Attribute::Version));
                if let Some(value) = value {
                    cel = cel.with_attribute(name, value);
                }
            }
            let capacities = self.device.capacity.iter().flatten();
            capacities.fold(cel, |cel, (name, capacity)| cel.with_capacity(name, &capacity.value.0))
        })
    }
}

impl Devices {
    /// Adds, replaces or (with `None`) removes a DeviceClass.
    pub fn set_class(&mut self, name: &str, class: Option<Arc<DeviceClass>>) {
        self.classes.remove(name);
        if let Some(object) = class {
            let selectors = Expression::list(object.spec.as_ref().and_then(|spec| spec.selectors.as_deref()));
            self.classes
                .insert(name.to_owned(), Arc::new(ClassInfo { object, selectors }));
        }
    }

    /// Adds, replaces or (with `None`) removes a ResourceSlice.
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        if let Some(old) = self.slices.remove(name) {
            unindex(&mut self.by_node, old.node_name().unwrap_or(SHARED), name);
            unindex(&mut self.by_pool, &old.pool_id(), name);
        }
        let Some(object) = slice else {
            return;
        };
        self.serial += 1;
        let spec = &object.spec;
        let entry = |device: &Device| DeviceInfo {
            id: device_id(&spec.driver, &spec.pool.name, &device.name),
            cel: OnceLock::new(),
            counters: counters::consumed_by(device),
            terms: terms_of(device.node_selector.as_ref()),
            rules: self
                .rules
                .values()
                .filter(|rule| claims::rule_selects(rule, &spec.driver, &spec.pool.name, &device.name))
                .cloned()
                .collect(),
        };
        let row = SliceInfo {
            serial: self.serial,
            terms: terms_of(spec.node_selector.as_ref()),
            devices: spec.devices.iter().flatten().map(entry).collect(),
            object: Arc::clone(&object),
        };
        let node = row.node_name().unwrap_or(SHARED).to_owned();
        self.by_node.entry(node).or_default().insert(name.to_owned());
        self.by_pool.entry(row.pool_id()).or_default().insert(name.to_owned());
        self.slices.insert(name.to_owned(), Arc::new(row));
    }

    /// Adds, replaces or (with `None`) removes a DeviceTaintRule.
    pub fn set_rule(&mut self, name: &str, rule: Option<Arc<DeviceTaintRule>>) {
        let old = self.rules.remove(name);
        if let Some(rule) = &rule {
            self.rules.insert(name.to_owned(), Arc::clone(rule));
        }
        let is_affected = |slice: &SliceInfo| {
            let spec = &slice.object.spec;
            old.iter().chain(&rule).any(|rule| {
                let mut devices = spec.devices.iter().flatten();
                devices.any(|device| claims::rule_selects(rule, &spec.driver, &spec.pool.name, &device.name))
            })
        };
        let affected: Vec<_> = self
            .slices
            .iter()
            .filter(|(_, slice)| is_affected(slice))
            .map(|(name, slice)| (name.clone(), Arc::clone(&slice.object)))
            .collect();
        for (name, slice) in affected {
            self.set_slice(&name, Some(slice));
        }
    }

    /// Adds, replaces or (with `None`) removes the ResourceClaim `namespace/name`. Returns whether a device became
    /// free.
    pub fn set_claim(&mut self, key: &str, claim: Option<Arc<ResourceClaim>>) -> bool {
        let old = match claim {
            Some(claim) => {
                self.holds.acquire(&holds_of(&claim));
                self.claims.insert(key.to_owned(), claim)
            }
            None => self.claims.remove(key),
        };
        let freed = old.is_some_and(|old| self.holds.release(&holds_of(&old)));
        self.expire(key) || freed
    }

    /// Reserve: holds the devices of new allocations. [`Devices::settle`] must follow for each binding.
    pub fn assume(&mut self, bindings: &[ClaimBinding]) {
        for binding in bindings.iter().filter(|binding| binding.is_new) {
            let holds = Hold::list(&binding.uid, Some(&binding.allocation));
            self.holds.acquire(&holds);
            self.in_flight.entry(binding.key.clone()).or_default().push(InFlight {
                claim_uid: binding.uid.clone(),
                holds,
                written_on: None,
            });
        }
    }

    /// Ends the PreBind of an assumed allocation. Returns whether a device became free.
    ///
    /// `written_on` is the claim's resourceVersion on which a write of the allocation was sent and not refused. The
    /// devices stay held until a later version shows the outcome, because a write that timed out can still commit.
    pub fn settle(&mut self, binding: &ClaimBinding, written_on: Option<u64>) -> bool {
        if !binding.is_new {
            return false;
        }
        let mut entries = self.in_flight.get_mut(&binding.key).into_iter().flatten();
        if let Some(entry) = entries.find(|entry| entry.claim_uid == binding.uid && entry.written_on.is_none()) {
            // Every claim is past version 0.
            entry.written_on = Some(written_on.unwrap_or(0));
        }
        self.expire(&binding.key)
    }

    /// Drops the settled in-flight allocations of a claim whose outcome is known.
    fn expire(&mut self, key: &str) -> bool {
        let Some(entries) = self.in_flight.remove(key) else {
            return false;
        };
        let version = self
            .claims
            .get(key)
            .and_then(|claim| claim.metadata.resource_version.as_deref()?.parse().ok());
        let version: u64 = version.unwrap_or(u64::MAX);
        let is_over = |entry: &InFlight| entry.written_on.is_some_and(|written_on| written_on < version);
        let (over, open): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_over);
        if !open.is_empty() {
            self.in_flight.insert(key.to_owned(), open);
        }
        let mut freed = false;
        for entry in &over {
            freed |= self.holds.release(&entry.holds);
        }
        freed
    }

    pub(crate) fn holds(&self) -> &Holds {
        &self.holds
    }

    /// Returns a claim by `namespace/name`.
    pub fn claim(&self, key: &str) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(key)
    }

    pub(crate) fn class(&self, name: &str) -> Option<&Arc<ClassInfo>> {
        self.classes.get(name)
    }

    /// Returns whether a pod that is being bound is about to write the claim's allocation.
    pub(crate) fn is_being_allocated(&self, key: &str, claim_uid: &str) -> bool {
        let mut entries = self.in_flight.get(key).into_iter().flatten();
        entries.any(|entry| entry.claim_uid == claim_uid && entry.written_on.is_none())
    }

    /// Returns the name of the class that provides an extended resource. The newest wins, then the first by name.
    pub(crate) fn class_of_resource(&self, resource: &str) -> Option<&str> {
        let found = match resource.strip_prefix(CLASS_RESOURCE_PREFIX) {
            Some(name) => self.classes.get_key_value(name),
            None => self
                .classes
                .iter()
                .filter(|(_, class)| {
                    class
                        .object
                        .spec
                        .as_ref()
                        .and_then(|spec| spec.extended_resource_name.as_deref())
                        == Some(resource)
                })
                .min_by_key(|(_, class)| Reverse(class.object.metadata.creation_timestamp.as_ref().map(|time| time.0))),
        };
        found.map(|(name, _)| name.as_str())
    }

    /// Returns the claim that an earlier attempt created for a pod's extended resources.
    pub(crate) fn extended_claim(&self, pod: &Pod) -> Option<&Arc<ResourceClaim>> {
        let mut prefix = format!("{}/", pod.metadata.namespace.as_deref().unwrap_or_default());
        prefix.extend(claims::extended_prefix(pod).chars().take(GENERATE_NAME_MAX));
        self.claims
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(prefix.as_str()))
            .map(|(_, claim)| claim)
            .find(|claim| claims::is_extended(claim) && claims::is_owned_by(claim, pod))
    }

    /// Returns the slices of `driver/pool`, of all generations and nodes.
    pub(crate) fn slices_in(&self, pool_id: &str) -> Vec<&SliceInfo> {
        let names = self.by_pool.get(pool_id).into_iter().flatten();
        names
            .filter_map(|name| self.slices.get(name))
            .map(|row| &**row)
            .collect()
    }

    /// Returns the slices that a node can reach. `per_device` includes those with `perDeviceNodeSelection`.
    pub(crate) fn slices_of<'a>(&'a self, node: &NodeInfo, per_device: bool) -> Vec<&'a SliceInfo> {
        let under = |key: &str| {
            let names = self.by_node.get(key).into_iter().flatten();
            names.filter_map(|name| self.slices.get(name)).map(|row| &**row)
        };
        let reaches = |slice: &&SliceInfo| {
            slice.object.spec.all_nodes == Some(true)
                || (per_device && slice.selects_per_device() && slice.devices().any(|found| found.reaches(node)))
                || slice.terms.iter().any(|term| term.matches(&node.name, &node.labels))
        };
        under(&node.name).chain(under(SHARED).filter(reaches)).collect()
    }
}
