//! Limit on the endpoints of a namespace's Services.
//!
//! A namespace beyond it gets a lower limit for each Service. That spares the small Services, empties none of the large
//! ones, and gives the same result on every leader.

use crate::pods::PORTS_TIMES_PODS_MAX;

/// Maximum of ports times Pods, summed over the Services of a namespace.
pub(crate) const NAMESPACE_MAX: usize = 100_000;
/// Number of possible limits for a Service. They are powers of two, so that the limit seldom changes.
const LEVELS: usize = PORTS_TIMES_PODS_MAX.ilog2() as usize + 2;

/// The total cost of a namespace's Services under each possible limit.
#[derive(Default)]
pub(crate) struct Budget([usize; LEVELS]);

fn limit_at(level: usize) -> usize {
    PORTS_TIMES_PODS_MAX.min(1 << level)
}

impl Budget {
    /// Records a change in the cost of one Service.
    pub(crate) fn replace(&mut self, before: usize, after: usize) {
        for (level, total) in self.0.iter_mut().enumerate() {
            *total = *total - before.min(limit_at(level)) + after.min(limit_at(level));
        }
    }

    /// Returns the highest limit for each Service that keeps the namespace within [`NAMESPACE_MAX`].
    pub(crate) fn limit(&self) -> usize {
        self.0
            .iter()
            .rposition(|total| *total <= NAMESPACE_MAX)
            .map_or(0, limit_at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn limit_is_lowered_only_as_far_as_the_total_requires(costs in prop::collection::vec(0..60_000_usize, 0..40)) {
            let mut budget = Budget::default();
            costs.iter().for_each(|cost| budget.replace(0, *cost));
            let total = |limit: usize| costs.iter().map(|cost| limit.min(*cost)).sum::<usize>();
            let limit = budget.limit();
            prop_assert!(total(limit) <= NAMESPACE_MAX);
            prop_assert!(limit == PORTS_TIMES_PODS_MAX || total(PORTS_TIMES_PODS_MAX.min(2 * limit)) > NAMESPACE_MAX);
            costs.iter().for_each(|cost| budget.replace(*cost, 0));
            prop_assert_eq!(budget.limit(), PORTS_TIMES_PODS_MAX);
        }
    }
}
