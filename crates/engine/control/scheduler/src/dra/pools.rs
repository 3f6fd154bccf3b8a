//! The resource pools that one node can reach, each at its latest generation.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::counters::Counters;
use super::gates::Gates;
use crate::cluster::NodeInfo;
use crate::cluster::devices::{DeviceRef, Devices, SliceInfo};

/// The devices of all valid pools, and the first fault of each kind.
#[derive(Default)]
pub(crate) struct Pools<'a> {
    /// Ordered by driver, pool, slice name and position in the slice. Pools with binding conditions come last.
    pub devices: Vec<DeviceRef<'a>>,
    /// By device: the index of its pool in `counters`.
    pub pool_of: Vec<usize>,
    pub counters: Vec<Rc<Counters>>,
    /// `driver/pool` of a pool that lacks some of its slices.
    pub incomplete: Option<String>,
    /// A pool that publishes a device name twice or has inconsistent counters. Its devices are left out.
    pub invalid: Option<InvalidPool<'a>>,
}

pub(crate) struct InvalidPool<'a> {
    pub driver: &'a str,
    pub pool: &'a str,
    pub duplicate: Option<&'a str>,
}

/// The state of one generation of a pool.
#[derive(Clone)]
enum State {
    Usable(Rc<Counters>),
    Obsolete,
    Incomplete,
    Invalid,
}

impl State {
    fn of_complete(devices: &Devices, slices: &[&SliceInfo], gates: Gates) -> Self {
        if !gates.partitionable {
            return Self::Usable(Rc::default());
        }
        Counters::of_pool(devices, slices).map_or(Self::Invalid, |counters| Self::Usable(Rc::new(counters)))
    }
}

/// The states of pools that a node reaches only in part, by `driver/pool` and generation. Each is read once in a
/// scheduling attempt.
#[derive(Default)]
pub(crate) struct WidePools(BTreeMap<(String, i64), State>);

impl WidePools {
    fn state(&mut self, devices: &Devices, member: &SliceInfo, gates: Gates) -> State {
        let read = || {
            let mut slices = devices.slices_in(&member.pool_id());
            if keep_latest(&mut slices) != Some(member.object.spec.pool.generation) {
                State::Obsolete
            } else if is_complete(&slices) {
                State::of_complete(devices, &slices, gates)
            } else {
                State::Incomplete
            }
        };
        let key = (member.pool_id(), member.object.spec.pool.generation);
        self.0.entry(key).or_insert_with(read).clone()
    }
}

/// Drops the slices of older generations, and returns the latest.
fn keep_latest(slices: &mut Vec<&SliceInfo>) -> Option<i64> {
    let latest = slices.iter().map(|slice| slice.object.spec.pool.generation).max();
    slices.retain(|slice| Some(slice.object.spec.pool.generation) == latest);
    latest
}

fn is_complete(slices: &[&SliceInfo]) -> bool {
    slices.first().map(|slice| slice.object.spec.pool.resource_slice_count) == i64::try_from(slices.len()).ok()
}

impl<'a> Pools<'a> {
    pub(crate) fn gather(devices: &'a Devices, node: &NodeInfo, gates: Gates, wide: &mut WidePools) -> Self {
        let mut by_pool: BTreeMap<(&str, &str), Vec<&SliceInfo>> = BTreeMap::new();
        for slice in devices.slices_of(node, gates.partitionable) {
            let spec = &slice.object.spec;
            by_pool.entry((&spec.driver, &spec.pool.name)).or_default().push(slice);
        }
        let mut pools = Self::default();
        let mut usable: Vec<(Vec<DeviceRef<'a>>, Rc<Counters>)> = Vec::new();
        for ((driver, pool), mut slices) in by_pool {
            keep_latest(&mut slices);
            if gates.whole_pools {
                slices.sort_by(|a, b| a.object.metadata.name.cmp(&b.object.metadata.name));
            }
            let state = if is_complete(&slices) {
                State::of_complete(devices, &slices, gates)
            } else if gates.whole_pools {
                wide.state(devices, slices[0], gates)
            } else {
                pools.incomplete.get_or_insert_with(|| format!("{driver}/{pool}"));
                State::Usable(Rc::default())
            };
            match (state, duplicate(&slices)) {
                (State::Obsolete, _) => {}
                (State::Incomplete, _) => _ = pools.incomplete.get_or_insert_with(|| format!("{driver}/{pool}")),
                (State::Usable(counters), None) => {
                    let all = slices.into_iter().flat_map(SliceInfo::devices);
                    usable.push((all.filter(|found| found.reaches(node)).collect(), counters));
                }
                (_, duplicate) => {
                    pools.invalid.get_or_insert(InvalidPool {
                        driver,
                        pool,
                        duplicate,
                    });
                }
            }
        }
        if gates.binding_conditions {
            usable.sort_by_cached_key(|(found, _)| found.iter().any(DeviceRef::has_binding_conditions));
        }
        for (found, counters) in usable {
            pools.devices.extend(found);
            pools.pool_of.resize(pools.devices.len(), pools.counters.len());
            pools.counters.push(counters);
        }
        pools
    }
}

/// Returns a device name that occurs twice. Within one slice, validation rules that out.
fn duplicate<'a>(slices: &[&'a SliceInfo]) -> Option<&'a str> {
    if slices.len() < 2 {
        return None;
    }
    let mut seen = BTreeSet::new();
    let devices = slices.iter().copied().flat_map(SliceInfo::devices);
    devices
        .map(|found| found.device.name.as_str())
        .find(|name| !seen.insert(*name))
}
