//! The resource pools that one node can reach, each at its latest generation.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::NodeInfo;
use crate::cluster::devices::{DeviceRef, Devices, SliceInfo};

/// The devices of all valid pools, and the first fault of each kind.
#[derive(Default)]
pub struct Pools<'a> {
    /// Ordered by driver, pool, slice name and position in the slice.
    pub devices: Vec<DeviceRef<'a>>,
    /// `driver/pool` of a pool that lacks some of its slices.
    pub incomplete: Option<String>,
    /// A pool that publishes a device name twice. Its devices are left out.
    pub invalid: Option<InvalidPool<'a>>,
}

pub struct InvalidPool<'a> {
    pub driver: &'a str,
    pub pool: &'a str,
    pub duplicate: &'a str,
}

impl<'a> Pools<'a> {
    pub fn gather(devices: &'a Devices, node: &NodeInfo) -> Self {
        let mut by_pool: BTreeMap<(&str, &str), Vec<&SliceInfo>> = BTreeMap::new();
        for slice in devices.slices_of(node) {
            let spec = &slice.object.spec;
            by_pool.entry((&spec.driver, &spec.pool.name)).or_default().push(slice);
        }
        let mut pools = Self::default();
        for ((driver, pool), mut slices) in by_pool {
            let latest = slices.iter().map(|slice| slice.object.spec.pool.generation).max();
            slices.retain(|slice| Some(slice.object.spec.pool.generation) == latest);
            let expected = slices.first().map(|slice| slice.object.spec.pool.resource_slice_count);
            if expected != i64::try_from(slices.len()).ok() {
                pools.incomplete.get_or_insert_with(|| format!("{driver}/{pool}"));
            }
            match duplicate(&slices) {
                Some(duplicate) => {
                    _ = pools.invalid.get_or_insert(InvalidPool {
                        driver,
                        pool,
                        duplicate,
                    })
                }
                None => pools.devices.extend(slices.into_iter().flat_map(SliceInfo::devices)),
            }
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
