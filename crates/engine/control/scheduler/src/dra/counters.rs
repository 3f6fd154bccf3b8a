//! Shared counters of partitionable devices (KEP-4815). Counters are named `set/counter`.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::resource::v1::{Counter, Device};

use crate::cluster::devices::{Devices, SliceInfo};

fn read(set: &str, counters: &BTreeMap<String, Counter>) -> Amounts {
    let all = counters.iter();
    all.filter_map(|(name, counter)| Some((format!("{set}/{name}"), Quantity::parse(&counter.value.0).ok()?)))
        .collect()
}

/// Returns the counters that a device consumes while it is allocated.
pub(crate) fn consumed_by(device: &Device) -> Amounts {
    let mut total = Amounts::new();
    for consumption in device.consumes_counters.iter().flatten() {
        amounts::add(&mut total, &read(&consumption.counter_set, &consumption.counters));
    }
    total
}

/// The counters of one pool.
#[derive(Default)]
pub(crate) struct Counters {
    limits: Amounts,
    /// Consumption by allocated devices, on any node.
    used: Amounts,
}

impl Counters {
    /// Reads all slices of a pool. Returns `None` if a set is defined twice or a device names an unknown counter.
    pub(crate) fn of_pool(devices: &Devices, slices: &[&SliceInfo]) -> Option<Self> {
        let (mut counters, mut sets) = (Self::default(), BTreeSet::new());
        for set in slices
            .iter()
            .flat_map(|slice| &slice.object.spec.shared_counters)
            .flatten()
        {
            if !sets.insert(&set.name) {
                return None;
            }
            counters.limits.extend(read(&set.name, &set.counters));
        }
        for found in slices.iter().copied().flat_map(SliceInfo::devices) {
            let consumed = found.counters();
            if !consumed.keys().all(|name| counters.limits.contains_key(name)) {
                return None;
            }
            if !consumed.is_empty() && devices.holds().is_held(found.id()) {
                amounts::add(&mut counters.used, consumed);
            }
        }
        Some(counters)
    }

    /// Returns whether at least `amount` of a counter is left.
    pub(crate) fn has(&self, name: &str, amount: Quantity) -> bool {
        let total = self.used.get(name).map_or(amount, |used| used.plus(amount));
        self.limits.get(name).is_some_and(|limit| total <= *limit)
    }
}
