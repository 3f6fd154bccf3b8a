//! Backtracking search for devices on one node.
//!
//! Requests are served in order and devices are tried in order, so the first solution is the one upstream finds. Three
//! rules cut the search without losing a solution: a request tries sets of devices and not their permutations, it stops
//! when too few devices remain, and it skips a device that is interchangeable with one that already failed.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::resource::v1::DeviceAttribute;

use super::allocator::{Allocator, Failure};
use super::capacity;
use super::claims::{self, DEVICES_MAX as CLAIM_DEVICES_MAX};
use super::pools::Pools;
use crate::cluster::devices::{DeviceRef, Devices};

/// Steps charged for checking one capacity of a device.
const CAPACITY_STEPS: u64 = 10;
/// Devices allocated for one pod. Bounds the depth of the recursion.
const POD_DEVICES_MAX: usize = 512;

/// A device chosen for an alternative.
pub(super) struct Pick<'a> {
    pub alternative: usize,
    pub device: DeviceRef<'a>,
    /// The consumed capacity, if the device allows multiple allocations.
    pub share: Option<Amounts>,
}

/// The state of the search. Devices, alternatives, claims and constraints are indexes.
pub(super) struct Search<'a> {
    allocator: &'a Allocator,
    held: &'a Devices,
    pools: &'a Pools<'a>,
    picks: Vec<Pick<'a>>,
    /// By device: the claims that picked it. There are several only with admin access or shares.
    picked_by: Vec<Vec<usize>>,
    /// By claim: how many devices it has.
    sizes: Vec<usize>,
    /// By constraint: its attribute on each device picked under it.
    values: Vec<Vec<Option<&'a DeviceAttribute>>>,
    /// By alternative in mode `All`: the devices that it selects.
    all: BTreeMap<usize, Vec<usize>>,
    /// By pool and counter: the running total after each pick that consumes it.
    counted: BTreeMap<(usize, &'a str), Vec<Quantity>>,
    /// By shareable device: the running total of consumed capacity after each pick.
    shared: BTreeMap<usize, Vec<Amounts>>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(allocator: &'a Allocator, held: &'a Devices, pools: &'a Pools<'a>) -> Self {
        Self {
            allocator,
            held,
            pools,
            picks: Vec::new(),
            picked_by: vec![Vec::new(); pools.devices.len()],
            sizes: vec![0; allocator.claims.len()],
            values: vec![Vec::new(); allocator.constraints.len()],
            all: BTreeMap::new(),
            counted: BTreeMap::new(),
            shared: BTreeMap::new(),
        }
    }

    /// Returns the first solution, in the order of the requests.
    pub(crate) fn run(mut self) -> Result<Vec<Pick<'a>>, Failure> {
        for (index, alternative) in self.allocator.alternatives.iter().enumerate() {
            if alternative.count.is_none() {
                let devices = self.select_all(index)?;
                self.all.insert(index, devices);
            }
        }
        self.check_sizes()?;
        if self.serve(0)? {
            Ok(self.picks)
        } else {
            Err(Failure::NoSolution)
        }
    }

    fn error(&self, alternative: usize, what: &str) -> Failure {
        let alternative = &self.allocator.alternatives[alternative];
        let claim = self.allocator.key(alternative.claim);
        Failure::Error(format!("claim {claim}, request {}: {what}", alternative.name))
    }

    /// Returns every device that an alternative selects. That is known only while all pools are complete and valid.
    fn select_all(&self, alternative: usize) -> Result<Vec<usize>, Failure> {
        let unknown = |pool: &str, state: &str| {
            let what = format!("asks for all devices, but resource pool {pool} is currently {state}");
            Err(self.error(alternative, &what))
        };
        if let Some(pool) = &self.pools.incomplete {
            return unknown(pool, "being updated");
        }
        if let Some(invalid) = &self.pools.invalid {
            return unknown(&format!("{}/{}", invalid.driver, invalid.pool), "invalid");
        }
        let mut selected = Vec::new();
        for (index, device) in self.pools.devices.iter().enumerate() {
            self.allocator.spend(1)?;
            if self.allocator.selects(alternative, *device)? && self.has_capacity(alternative, index)? {
                selected.push(index);
            }
        }
        Ok(selected)
    }

    /// Returns how many devices an alternative needs on this node.
    fn needed(&self, alternative: usize) -> usize {
        let count = self.allocator.alternatives[alternative].count;
        count.unwrap_or_else(|| self.all.get(&alternative).map_or(0, Vec::len))
    }

    /// Fails if a claim exceeds the limit even with the smallest alternative of each request.
    fn check_sizes(&self) -> Result<(), Failure> {
        let mut least = vec![0_usize; self.sizes.len()];
        for request in &self.allocator.requests {
            let claim = self.allocator.alternatives[request.start].claim;
            let smallest = request.clone().map(|alternative| self.needed(alternative)).min();
            least[claim] = least[claim].saturating_add(smallest.unwrap_or(0));
        }
        match least.iter().position(|size| *size > CLAIM_DEVICES_MAX) {
            Some(claim) => Err(Failure::Error(format!(
                "claim {}: number of requested devices {} exceeds the claim limit of {CLAIM_DEVICES_MAX}",
                self.allocator.key(claim),
                least[claim]
            ))),
            None => Ok(()),
        }
    }

    /// Serves a request and all after it. Returns whether that succeeded; if not, the picks are as before.
    fn serve(&mut self, request: usize) -> Result<bool, Failure> {
        let allocator = self.allocator;
        let Some(alternatives) = allocator.requests.get(request) else {
            return Ok(true);
        };
        for index in alternatives.clone() {
            allocator.spend(1)?;
            let (alternative, needed) = (&allocator.alternatives[index], self.needed(index));
            // Mode `All` needs at least one device.
            if needed == 0 || needed > CLAIM_DEVICES_MAX - self.sizes[alternative.claim] {
                continue;
            }
            if self.picks.len() + needed > POD_DEVICES_MAX {
                return Err(self.error(
                    index,
                    &format!("the pod's claims need more than {POD_DEVICES_MAX} devices"),
                ));
            }
            let served = match alternative.count {
                Some(_) => self.pick_some(request, index, needed, 0)?,
                None => self.pick_all(request, index)?,
            };
            if served {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `needed` more devices from index `from` on, then serves the next request.
    fn pick_some(&mut self, request: usize, alternative: usize, needed: usize, from: usize) -> Result<bool, Failure> {
        if needed == 0 {
            return self.serve(request + 1);
        }
        let Some(first) = self.first_of_enough(alternative, needed, from)? else {
            return Ok(false);
        };
        let mut failed = Vec::new();
        for device in first..self.pools.devices.len() {
            if !self.is_eligible(alternative, device)? || self.is_like_any(request, device, &failed)? {
                continue;
            }
            self.pick(alternative, device);
            if self.pick_some(request, alternative, needed - 1, device + 1)? {
                return Ok(true);
            }
            self.unpick(alternative, device);
            if !self.is_shareable(device) {
                failed.push(device);
            }
        }
        Ok(false)
    }

    /// Picks every device that an alternative selects, then serves the next request.
    fn pick_all(&mut self, request: usize, alternative: usize) -> Result<bool, Failure> {
        let devices = self.all.get(&alternative).cloned().unwrap_or_default();
        for device in &devices {
            if !self.is_available(alternative, *device)? {
                return Ok(false);
            }
        }
        let mut picked = 0;
        for device in &devices {
            if !self.has_counters(*device)? {
                break;
            }
            if !self.meets_constraints(alternative, *device) {
                let id = self.pools.devices[*device].id();
                let what = format!("cannot add device {id} because a claim constraint would not be satisfied");
                return Err(self.error(alternative, &what));
            }
            self.pick(alternative, *device);
            picked += 1;
        }
        if picked == devices.len() && self.serve(request + 1)? {
            return Ok(true);
        }
        devices[..picked]
            .iter()
            .rev()
            .for_each(|device| self.unpick(alternative, *device));
        Ok(false)
    }

    /// Returns the first eligible device from index `from` on, provided that there are `needed` of them.
    fn first_of_enough(&self, alternative: usize, needed: usize, from: usize) -> Result<Option<usize>, Failure> {
        let (mut first, mut found) = (None, 0);
        for device in from..self.pools.devices.len() {
            if self.is_eligible(alternative, device)? {
                first = first.or(Some(device));
                found += 1;
                if found == needed {
                    return Ok(first);
                }
            }
        }
        Ok(None)
    }

    fn is_eligible(&self, alternative: usize, device: usize) -> Result<bool, Failure> {
        Ok(self.is_available(alternative, device)?
            && self.meets_constraints(alternative, device)
            && self.has_counters(device)?)
    }

    /// Returns whether a device is free for an alternative, and suits its selectors, tolerations and capacity.
    fn is_available(&self, index: usize, device: usize) -> Result<bool, Failure> {
        self.allocator.spend(1)?;
        let (alternative, found) = (&self.allocator.alternatives[index], self.pools.devices[device]);
        let is_free = if self.is_shareable(device) {
            true
        } else if alternative.admin_access {
            !self.picked_by[device].contains(&alternative.claim)
        } else {
            let claim_uid = claims::uid_of(&self.allocator.claims[alternative.claim]);
            self.picked_by[device].is_empty() && self.held.holds().is_free_for(found.id(), claim_uid)
        };
        if !is_free || !self.allocator.selects(index, found)? {
            return Ok(false);
        }
        if self.allocator.gates.taints {
            self.allocator.spend(found.taints().count() as u64)?;
            if !alternative.tolerates(found) {
                return Ok(false);
            }
        }
        self.has_capacity(index, device)
    }

    fn is_shareable(&self, device: usize) -> bool {
        self.allocator.gates.consumable_capacity
            && self.pools.devices[device].device.allow_multiple_allocations == Some(true)
    }

    fn has_capacity(&self, alternative: usize, device: usize) -> Result<bool, Failure> {
        if !self.is_shareable(device) && self.allocator.alternatives[alternative].capacity.is_empty() {
            return Ok(true);
        }
        let capacities = self.pools.devices[device]
            .device
            .capacity
            .as_ref()
            .map_or(0, BTreeMap::len);
        self.allocator.spend(CAPACITY_STEPS * capacities as u64)?;
        Ok(self.consumption(alternative, device).is_some())
    }

    /// Returns the capacity that an alternative would consume, if the device has that much left.
    fn consumption(&self, index: usize, device: usize) -> Option<Amounts> {
        let (alternative, found) = (&self.allocator.alternatives[index], self.pools.devices[device]);
        let mut used = self.picked_capacity(device);
        if self.is_shareable(device) {
            match self.allocator.consumed_by_others(self.held, alternative.claim, found) {
                Some(others) => amounts::add(&mut used, &others),
                None if alternative.admin_access => {}
                None => return None,
            }
        }
        capacity::consumption(found.device, &alternative.capacity, &used)
    }

    fn picked_capacity(&self, device: usize) -> Amounts {
        self.shared
            .get(&device)
            .and_then(|totals| totals.last())
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the pool and the counters that picking a device consumes. A device in use has consumed them already.
    fn due_counters(&self, device: usize) -> Option<(usize, &'a Amounts)> {
        let found = self.pools.devices[device];
        let is_due =
            !found.counters().is_empty() && self.picked_by[device].is_empty() && !self.held.holds().is_held(found.id());
        is_due.then(|| (self.pools.pool_of[device], found.counters()))
    }

    /// Returns the picks' consumption of a counter, plus `amount`.
    fn counted_with(&self, pool: usize, name: &'a str, amount: Quantity) -> Quantity {
        let total = self.counted.get(&(pool, name)).and_then(|totals| totals.last());
        total.map_or(amount, |total| total.plus(amount))
    }

    fn has_counters(&self, device: usize) -> Result<bool, Failure> {
        let Some((pool, due)) = self.due_counters(device) else {
            return Ok(true);
        };
        self.allocator.spend(due.len() as u64)?;
        let left = &self.pools.counters[pool];
        Ok(due
            .iter()
            .all(|(name, amount)| left.has(name, self.counted_with(pool, name, *amount))))
    }

    fn value(&self, constraint: usize, device: usize) -> Option<&'a DeviceAttribute> {
        self.pools.devices[device].attribute(&self.allocator.constraints[constraint].attribute)
    }

    fn meets_constraints(&self, alternative: usize, device: usize) -> bool {
        self.allocator.alternatives[alternative]
            .constraints
            .iter()
            .all(|constraint| {
                let value = self.value(*constraint, device);
                let picked = &self.values[*constraint];
                if self.allocator.constraints[*constraint].is_distinct {
                    value.is_some() && !picked.contains(&value)
                } else {
                    value.is_some() && picked.first().is_none_or(|first| *first == value)
                }
            })
    }

    fn is_like_any(&self, request: usize, device: usize, others: &[usize]) -> Result<bool, Failure> {
        // A shareable device stays available to later requests, with a capacity that depends on the picks.
        if self.is_shareable(device) {
            return Ok(false);
        }
        for other in others {
            if self.are_interchangeable(request, device, *other)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether no constraint, no counter and no request after `request` can tell two devices apart.
    fn are_interchangeable(&self, request: usize, a: usize, b: usize) -> Result<bool, Failure> {
        self.allocator.spend(1 + self.values.len() as u64)?;
        let differs = |constraint: usize| self.value(constraint, a) != self.value(constraint, b);
        if self.picked_by[a] != self.picked_by[b] || (0..self.values.len()).any(differs) {
            return Ok(false);
        }
        self.allocator.spend(self.pools.devices[a].counters().len() as u64)?;
        if self.due_counters(a) != self.due_counters(b) {
            return Ok(false);
        }
        for later in self.allocator.requests[request].end..self.allocator.alternatives.len() {
            match (self.is_available(later, a), self.is_available(later, b)) {
                (Ok(a), Ok(b)) if a == b => {}
                (Err(Failure::TimedOut), _) | (_, Err(Failure::TimedOut)) => return Err(Failure::TimedOut),
                // A selector error counts only if the search itself reaches it.
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn pick(&mut self, index: usize, device: usize) {
        let alternative = &self.allocator.alternatives[index];
        for constraint in &alternative.constraints {
            let value = self.value(*constraint, device);
            self.values[*constraint].push(value);
        }
        if let Some((pool, due)) = self.due_counters(device) {
            for (name, amount) in due {
                let total = self.counted_with(pool, name, *amount);
                self.counted.entry((pool, name.as_str())).or_default().push(total);
            }
        }
        let share = self
            .is_shareable(device)
            .then(|| self.consumption(index, device).unwrap_or_default());
        if let Some(share) = &share {
            let mut total = self.picked_capacity(device);
            amounts::add(&mut total, share);
            self.shared.entry(device).or_default().push(total);
        }
        self.picked_by[device].push(alternative.claim);
        self.sizes[alternative.claim] += 1;
        self.picks.push(Pick {
            alternative: index,
            device: self.pools.devices[device],
            share,
        });
    }

    /// Undoes the last [`Search::pick`].
    fn unpick(&mut self, index: usize, device: usize) {
        let alternative = &self.allocator.alternatives[index];
        for constraint in &alternative.constraints {
            self.values[*constraint].pop();
        }
        self.picked_by[device].pop();
        if let Some((pool, due)) = self.due_counters(device) {
            for name in due.keys() {
                self.counted.entry((pool, name.as_str())).or_default().pop();
            }
        }
        if let Some(totals) = self.shared.get_mut(&device) {
            totals.pop();
        }
        self.sizes[alternative.claim] -= 1;
        self.picks.pop();
    }
}
