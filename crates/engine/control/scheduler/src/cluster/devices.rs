//! DRA state of the snapshot: ResourceClaims, ResourceSlices, DeviceClasses, and the claim that holds each device.
//!
//! A device is held from the decision that allocates it. The in-flight hold ends only when the write of the allocation
//! has shown up in the claim or can no longer succeed, so no device is allocated twice. A new leader needs none of this
//! state: it starts from all committed claims, and the old leader's writes are fenced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use engenho_apimachinery::node_terms;
use engenho_apimachinery::selector::NodeTerm;
use engenho_cel::device::{Attribute, Device as CelDevice};
use k8s_openapi::api::resource::v1::{
    AllocationResult, Device, DeviceAttribute, DeviceClass, ResourceClaim, ResourceSlice,
};

use super::NodeInfo;
use crate::dra::Expression;
use crate::dra::claims::{self, ClaimBinding};

/// Index key of the slices that are not local to one node.
const SHARED: &str = "";

/// A DeviceClass and its selectors.
#[derive(Debug)]
pub struct ClassInfo {
    pub object: Arc<DeviceClass>,
    pub selectors: Vec<Expression>,
}

/// A ResourceSlice, prepared for allocation.
#[derive(Debug)]
pub struct SliceInfo {
    pub object: Arc<ResourceSlice>,
    /// Unique among all versions of all slices.
    pub serial: u64,
    /// `spec.nodeSelector`.
    terms: Vec<NodeTerm>,
    /// By position in `spec.devices`: the device's ID, and its CEL value once a selector has needed it.
    devices: Vec<(String, OnceLock<CelDevice>)>,
}

/// One device of a slice.
#[derive(Clone, Copy)]
pub struct DeviceRef<'a> {
    pub slice: &'a SliceInfo,
    /// Position in `spec.devices`.
    pub index: usize,
    pub device: &'a Device,
}

/// An allocation that was decided and has not shown up in its claim.
#[derive(Debug, Clone)]
struct InFlight {
    claim_uid: String,
    devices: Vec<String>,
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
    /// Slice names by `spec.nodeName`, or under [`SHARED`].
    by_node: BTreeMap<String, BTreeSet<String>>,
    serial: u64,
    /// Claim UIDs by device ID, once for a stored allocation and once for each in flight.
    holders: BTreeMap<String, Vec<String>>,
    /// By the claim's `namespace/name`.
    in_flight: BTreeMap<String, Vec<InFlight>>,
}

/// Unambiguous, since only the pool name can contain a slash.
fn device_id(driver: &str, pool: &str, device: &str) -> String {
    format!("{driver}/{pool}/{device}")
}

/// Returns the devices that an allocation takes away from other claims. Admin access takes none.
fn exclusive_devices(allocation: Option<&AllocationResult>) -> Vec<String> {
    let results = allocation.and_then(|allocation| allocation.devices.as_ref()?.results.as_deref());
    let exclusive = results
        .into_iter()
        .flatten()
        .filter(|result| result.admin_access != Some(true));
    exclusive
        .map(|result| device_id(&result.driver, &result.pool, &result.device))
        .collect()
}

impl SliceInfo {
    /// Returns the slice's devices in their published order.
    pub fn devices(&self) -> impl Iterator<Item = DeviceRef<'_>> {
        let devices = self.object.spec.devices.iter().flatten().enumerate();
        devices.map(|(index, device)| DeviceRef {
            slice: self,
            index,
            device,
        })
    }

    /// Returns `spec.nodeName`, if set.
    pub fn node_name(&self) -> Option<&str> {
        self.object.spec.node_name.as_deref().filter(|name| !name.is_empty())
    }
}

impl<'a> DeviceRef<'a> {
    /// Returns `driver/pool/device`.
    pub fn id(&self) -> &'a str {
        &self.slice.devices[self.index].0
    }

    /// Returns an attribute by its fully qualified name. In the driver's own domain it may be published without one.
    pub fn attribute(&self, name: &str) -> Option<&'a DeviceAttribute> {
        let attributes = self.device.attributes.as_ref()?;
        let short = || {
            name.strip_prefix(self.slice.object.spec.driver.as_str())?
                .strip_prefix('/')
        };
        attributes.get(name).or_else(|| attributes.get(short()?))
    }

    /// Returns the value of the CEL variable `device`.
    pub fn cel(&self) -> &'a CelDevice {
        self.slice.devices[self.index].1.get_or_init(|| {
            let mut cel = CelDevice::new(&self.slice.object.spec.driver);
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
            let selectors = Expression::list(object.spec.selectors.as_deref());
            self.classes
                .insert(name.to_owned(), Arc::new(ClassInfo { object, selectors }));
        }
    }

    /// Adds, replaces or (with `None`) removes a ResourceSlice.
    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        if let Some(old) = self.slices.remove(name) {
            let node = old.node_name().unwrap_or(SHARED);
            if let Some(names) = self.by_node.get_mut(node) {
                names.remove(name);
                if names.is_empty() {
                    self.by_node.remove(node);
                }
            }
        }
        let Some(object) = slice else {
            return;
        };
        let spec = &object.spec;
        let entry = |device: &Device| (device_id(&spec.driver, &spec.pool.name, &device.name), OnceLock::new());
        self.serial += 1;
        let row = SliceInfo {
            serial: self.serial,
            terms: spec
                .node_selector
                .as_ref()
                .map(|selector| node_terms!(selector))
                .unwrap_or_default(),
            devices: spec.devices.iter().flatten().map(entry).collect(),
            object: Arc::clone(&object),
        };
        let node = row.node_name().unwrap_or(SHARED).to_owned();
        self.by_node.entry(node).or_default().insert(name.to_owned());
        self.slices.insert(name.to_owned(), Arc::new(row));
    }

    /// Adds, replaces or (with `None`) removes the ResourceClaim `namespace/name`. Returns whether a device became
    /// free.
    pub fn set_claim(&mut self, key: &str, claim: Option<Arc<ResourceClaim>>) -> bool {
        let old = match claim {
            Some(claim) => {
                self.hold(claims::uid_of(&claim), &exclusive_devices(claims::allocation(&claim)));
                self.claims.insert(key.to_owned(), claim)
            }
            None => self.claims.remove(key),
        };
        let freed =
            old.is_some_and(|old| self.release(claims::uid_of(&old), &exclusive_devices(claims::allocation(&old))));
        self.expire(key) || freed
    }

    /// Reserve: holds the devices of new allocations. [`Devices::settle`] must follow for each binding.
    pub fn assume(&mut self, bindings: &[ClaimBinding]) {
        for binding in bindings.iter().filter(|binding| binding.is_new) {
            let devices = exclusive_devices(Some(&binding.allocation));
            self.hold(&binding.uid, &devices);
            self.in_flight.entry(binding.key.clone()).or_default().push(InFlight {
                claim_uid: binding.uid.clone(),
                devices,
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
            freed |= self.release(&entry.claim_uid, &entry.devices);
        }
        freed
    }

    fn hold(&mut self, claim_uid: &str, devices: &[String]) {
        for device in devices {
            self.holders
                .entry(device.clone())
                .or_default()
                .push(claim_uid.to_owned());
        }
    }

    fn release(&mut self, claim_uid: &str, devices: &[String]) -> bool {
        let mut freed = false;
        for device in devices {
            let Some(holders) = self.holders.get_mut(device) else {
                continue;
            };
            if let Some(at) = holders.iter().position(|holder| holder == claim_uid) {
                holders.swap_remove(at);
            }
            if holders.is_empty() {
                self.holders.remove(device);
                freed = true;
            }
        }
        freed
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

    /// Returns whether no other claim holds a device. A claim may retry with the devices of its own timed-out write:
    /// both writes have a resourceVersion precondition, so at most one commits.
    pub(crate) fn is_free_for(&self, device_id: &str, claim_uid: &str) -> bool {
        self.holders
            .get(device_id)
            .into_iter()
            .flatten()
            .all(|holder| holder == claim_uid)
    }

    /// Returns the slices whose devices a node can reach.
    pub(crate) fn slices_of<'a>(&'a self, node: &NodeInfo) -> Vec<&'a SliceInfo> {
        let under = |key: &str| {
            let names = self.by_node.get(key).into_iter().flatten();
            names.filter_map(|name| self.slices.get(name)).map(|row| &**row)
        };
        let reaches = |slice: &&SliceInfo| {
            slice.object.spec.all_nodes == Some(true)
                || slice.terms.iter().any(|term| term.matches(&node.name, &node.labels))
        };
        under(&node.name).chain(under(SHARED).filter(reaches)).collect()
    }
}
