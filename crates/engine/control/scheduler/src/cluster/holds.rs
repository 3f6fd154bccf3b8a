//! The claims that hold each DRA device, as a whole or by a share of its capacity.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::resource::v1::AllocationResult;

use crate::dra::claims;
use crate::resources;

/// One claim's use of one device.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hold {
    device: String,
    claim_uid: String,
    /// `None` if the claim has the whole device.
    share_id: Option<String>,
    capacity: Amounts,
}

/// Unambiguous, since only the pool name can contain a slash.
pub(crate) fn device_id(driver: &str, pool: &str, device: &str) -> String {
    format!("{driver}/{pool}/{device}")
}

impl Hold {
    /// Returns the holds of an allocation. Admin access holds nothing.
    pub(crate) fn list(claim_uid: &str, allocation: Option<&AllocationResult>) -> Vec<Self> {
        let results = allocation.into_iter().flat_map(claims::results);
        results
            .filter(|result| result.admin_access != Some(true))
            .map(|result| Self {
                device: device_id(&result.driver, &result.pool, &result.device),
                claim_uid: claim_uid.to_owned(),
                share_id: result.share_id.clone(),
                capacity: resources::read(result.consumed_capacity.as_ref()),
            })
            .collect()
    }
}

/// Holds by device ID. They are reference-counted, so a share that is both stored and in flight counts once.
#[derive(Debug, Clone, Default)]
pub(crate) struct Holds(BTreeMap<String, BTreeMap<Hold, usize>>);

impl Holds {
    pub(crate) fn acquire(&mut self, holds: &[Hold]) {
        for hold in holds {
            let of_device = self.0.entry(hold.device.clone()).or_default();
            *of_device.entry(hold.clone()).or_default() += 1;
        }
    }

    /// Undoes [`Holds::acquire`]. Returns whether a device or a share became free.
    pub(crate) fn release(&mut self, holds: &[Hold]) -> bool {
        let mut freed = false;
        for hold in holds {
            let Some(of_device) = self.0.get_mut(&hold.device) else {
                continue;
            };
            if let Some(count) = of_device.get_mut(hold) {
                *count -= 1;
                if *count == 0 {
                    of_device.remove(hold);
                    freed |= hold.share_id.is_some();
                }
            }
            if of_device.is_empty() {
                self.0.remove(&hold.device);
                freed = true;
            }
        }
        freed
    }

    fn of(&self, device: &str) -> impl Iterator<Item = &Hold> {
        self.0.get(device).into_iter().flat_map(BTreeMap::keys)
    }

    pub(crate) fn is_held(&self, device: &str) -> bool {
        self.0.contains_key(device)
    }

    /// Returns whether no other claim holds a device. A claim may retry with the devices of its own timed-out write:
    /// both writes have a resourceVersion precondition, so at most one commits.
    pub(crate) fn is_free_for(&self, device: &str, claim_uid: &str) -> bool {
        self.of(device).all(|hold| hold.claim_uid == claim_uid)
    }

    /// Returns the capacity that other claims consume, or `None` if one of them has the whole device.
    pub(crate) fn consumed_by_others(&self, device: &str, claim_uid: &str) -> Option<Amounts> {
        let mut total = Amounts::new();
        for hold in self.of(device).filter(|hold| hold.claim_uid != claim_uid) {
            hold.share_id.as_ref()?;
            amounts::add(&mut total, &hold.capacity);
        }
        Some(total)
    }
}
