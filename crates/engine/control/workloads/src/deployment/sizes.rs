//! Replica bounds of a Deployment (`maxSurge`, `maxUnavailable`), and proportional scaling.

use k8s_openapi::api::apps::v1::Deployment;

use crate::int_or_percent::{self, Round};

/// A Deployment's replicas, with its rollout limits resolved to numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sizes {
    /// `spec.replicas`
    pub wanted: i32,
    /// `maxSurge`
    pub surge: i32,
    /// `maxUnavailable`
    pub unavailable: i32,
}

impl Sizes {
    /// Resolves a Deployment's limits. Both are 0 for the Recreate strategy.
    pub(crate) fn new(deployment: &Deployment) -> Self {
        let wanted = deployment.spec.replicas.unwrap_or(1);
        let none = Self {
            wanted,
            surge: 0,
            unavailable: 0,
        };
        if !is_rolling(deployment) {
            return none;
        }
        let rolling = deployment
            .spec
            .strategy
            .as_ref()
            .and_then(|strategy| strategy.rolling_update.as_ref());
        let surge = int_or_percent::of(
            rolling.and_then(|rolling| rolling.max_surge.as_ref()),
            wanted,
            Round::Up,
        );
        let missing = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let mut unavailable = int_or_percent::of(missing, wanted, Round::Down);
        if surge == 0 && unavailable == 0 {
            // If both were 0, the rollout could never proceed.
            unavailable = 1;
        }
        Self {
            wanted,
            surge,
            unavailable: unavailable.min(wanted),
        }
    }

    /// Returns the maximum number of Pods.
    pub(crate) fn max(self) -> i32 {
        self.wanted.saturating_add(self.surge)
    }

    /// Returns the minimum number of available Pods.
    pub(crate) fn min_available(self) -> i32 {
        self.wanted - self.unavailable
    }
}

/// Returns whether the strategy is RollingUpdate.
pub(super) fn is_rolling(deployment: &Deployment) -> bool {
    let strategy = deployment
        .spec
        .strategy
        .as_ref()
        .and_then(|strategy| strategy.type_.as_deref());
    strategy != Some("Recreate")
}

/// A ReplicaSet that takes part in proportional scaling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    /// The ReplicaSet's current replicas.
    pub size: i32,
    /// The Deployment's replicas plus surge when this size was set; `None` if unknown.
    pub max_before: Option<i32>,
}

/// Distributes `change` proportionally and returns the new sizes. The first ReplicaSet takes the remainder. `seen` is
/// the Deployment's `status.replicas`.
pub(super) fn share(parts: &[Part], change: i32, sizes: Sizes, seen: i32) -> Vec<i32> {
    let mut left = change;
    let mut shared = Vec::with_capacity(parts.len());
    for part in parts {
        let fraction = fraction(*part, sizes, seen);
        let taken = if left == 0 || part.size == 0 {
            0
        } else if change > 0 {
            fraction.min(left)
        } else {
            fraction.max(left)
        };
        left -= taken;
        shared.push(part.size + taken);
    }
    if let Some(first) = shared.first_mut() {
        *first = (*first + left).max(0);
    }
    shared
}

fn fraction(part: Part, sizes: Sizes, seen: i32) -> i32 {
    if sizes.wanted == 0 {
        return -part.size;
    }
    let before = part.max_before.filter(|max| *max != 0).unwrap_or(seen);
    if before == 0 {
        return 0;
    }
    // Round half up.
    let (size, max, before) = (i64::from(part.size), i64::from(sizes.max()), i64::from(before));
    let scaled = (2 * size * max + before).div_euclid(2 * before);
    i32::try_from(scaled).unwrap_or(i32::MAX) - part.size
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sizes(wanted: i32, surge: &str, unavailable: &str) -> (i32, i32) {
        let rolling = json!({"maxSurge": surge, "maxUnavailable": unavailable});
        let spec = json!({"replicas": wanted, "selector": {}, "template": {},
            "strategy": {"type": "RollingUpdate", "rollingUpdate": rolling}});
        let sizes = Sizes::new(&serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap());
        (sizes.max(), sizes.min_available())
    }

    #[test]
    fn max_surge_rounds_up_and_max_unavailable_down() {
        assert_eq!(sizes(10, "25%", "25%"), (13, 8));
        assert_eq!(sizes(1, "25%", "25%"), (2, 1));
        assert_eq!(sizes(3, "0%", "0%"), (3, 2));
        assert_eq!(sizes(0, "25%", "25%"), (0, 0));
        assert_eq!(sizes(4, "0%", "200%"), (4, 0));
    }

    #[test]
    fn a_change_is_shared_in_proportion() {
        let sizes = |wanted, surge| Sizes {
            wanted,
            surge,
            unavailable: 0,
        };
        let parts = |of: &[i32], max: i32| -> Vec<Part> {
            let part = |size: &i32| Part {
                size: *size,
                max_before: Some(max),
            };
            of.iter().map(part).collect()
        };
        let table = [
            (parts(&[5, 5], 10), 10, sizes(20, 0), vec![10, 10]),
            (parts(&[8, 2], 10), -5, sizes(5, 0), vec![4, 1]),
            (parts(&[6, 3, 1], 10), 3, sizes(13, 0), vec![8, 4, 1]),
            (parts(&[10, 8], 18), -18, sizes(0, 0), vec![0, 0]),
            (parts(&[3, 3, 3], 9), 1, sizes(10, 0), vec![4, 3, 3]),
        ];
        for (parts, change, sizes, expected) in table {
            assert_eq!(share(&parts, change, sizes, 0), expected, "{parts:?} by {change}");
        }
    }
}
