//! HPA scaling behavior: stabilization windows, rate-limiting policies, and minimum and maximum replicas.

use k8s_openapi::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior};

/// Default scale-down stabilization window.
const DOWN_WINDOW_S: i32 = 300;
/// Without `behavior`, one scale-up may double the replicas or reach this number, whichever is more.
const UP_MIN: i32 = 4;

/// Recent recommendations and scale events of one HPA. Kept in memory, so it resets with each leader term.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// Recommended replica counts with their times.
    recommendations: Vec<(i32, u64)>,
    /// Scale-up events: replicas added, and the time.
    added: Vec<(i32, u64)>,
    /// Scale-down events: replicas removed, and the time.
    removed: Vec<(i32, u64)>,
}

/// Reason and message of a condition.
pub(crate) type ReasonMessage = (&'static str, &'static str);

/// A replica count after stabilization and limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limited {
    pub replicas: i32,
    /// Reason and message of the `AbleToScale` condition.
    pub stable: ReasonMessage,
    /// Status of the `ScalingLimited` condition; `limit` has its reason and message.
    pub is_limited: bool,
    pub limit: ReasonMessage,
}

/// Limits from an HPA's spec.
#[derive(Clone, Copy)]
pub(crate) struct Bounds<'a> {
    pub min: i32,
    pub max: i32,
    pub behavior: Option<&'a HorizontalPodAutoscalerBehavior>,
}

const WITHIN: ReasonMessage = ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_MANY: ReasonMessage = (
    "TooManyReplicas",
    "the desired replica count is more than the maximum replica count",
);
const TOO_FEW: ReasonMessage = (
    "TooFewReplicas",
    "the desired replica count is less than the minimum replica count",
);
const TOO_FAST_UP: ReasonMessage = (
    "ScaleUpLimit",
    "the desired replica count is increasing faster than the maximum scale rate",
);
const TOO_FAST_DOWN: ReasonMessage = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);
const READY: ReasonMessage = ("ReadyForNewScale", "recommended size matches current size");
const LOWEST: ReasonMessage = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const HIGHEST: ReasonMessage = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);

fn window(rules: Option<&HPAScalingRules>, default_s: i32) -> u64 {
    let seconds = rules
        .and_then(|rules| rules.stabilization_window_seconds)
        .unwrap_or(default_s);
    u64::try_from(seconds).unwrap_or(0) * 1000
}

impl History {
    /// Seeds the history with the current replicas, so that a new leader does not scale down abruptly.
    pub(crate) fn begin(&mut self, current: i32, now: u64) {
        if self.recommendations.is_empty() {
            self.recommendations.push((current, now));
        }
    }

    /// Records a scale event.
    pub(crate) fn changed(&mut self, behavior: Option<&HorizontalPodAutoscalerBehavior>, from: i32, to: i32, now: u64) {
        let Some(behavior) = behavior else { return };
        let (events, rules) = if to > from {
            (&mut self.added, &behavior.scale_up)
        } else {
            (&mut self.removed, &behavior.scale_down)
        };
        let policies = rules.iter().flat_map(|rules| rules.policies.iter().flatten());
        let longest = policies.map(|policy| policy.period_seconds).max().unwrap_or(0);
        events.retain(|(_, at)| is_since(*at, longest, now));
        events.push((to.abs_diff(from).try_into().unwrap_or(i32::MAX), now));
    }

    /// Applies stabilization and limits to the recommended replica count.
    pub(crate) fn limit(&mut self, current: i32, wanted: i32, bounds: Bounds<'_>, now: u64) -> Limited {
        let (stable, reason_message) = match bounds.behavior {
            Some(behavior) => self.stable_by_behavior(current, wanted, behavior, now),
            None => self.stable(wanted, now),
        };
        let (replicas, limit) = match bounds.behavior {
            Some(behavior) => self.within_rates(current, stable, bounds, behavior, now),
            None => within(current, stable, bounds),
        };
        Limited {
            replicas: replicas.clamp(bounds.min.min(bounds.max), bounds.max),
            stable: if stable == wanted { READY } else { reason_message },
            is_limited: replicas != stable,
            limit,
        }
    }

    /// Returns the highest recommendation within the default stabilization window.
    fn stable(&mut self, wanted: i32, now: u64) -> (i32, ReasonMessage) {
        let window = window(None, DOWN_WINDOW_S);
        self.recommendations.retain(|(_, at)| at.saturating_add(window) >= now);
        let highest = self
            .recommendations
            .iter()
            .map(|(recommendation, _)| *recommendation)
            .fold(wanted, i32::max);
        self.recommendations.push((wanted, now));
        (highest, HIGHEST)
    }

    fn stable_by_behavior(
        &mut self,
        current: i32,
        wanted: i32,
        behavior: &HorizontalPodAutoscalerBehavior,
        now: u64,
    ) -> (i32, ReasonMessage) {
        let up = window(behavior.scale_up.as_ref(), 0);
        let down = window(behavior.scale_down.as_ref(), DOWN_WINDOW_S);
        self.recommendations
            .retain(|(_, at)| at.saturating_add(up.max(down)) >= now);
        let within = |window: u64| {
            self.recommendations
                .iter()
                .filter(move |(_, at)| at.saturating_add(window) > now)
        };
        let lowest = within(up)
            .map(|(recommendation, _)| *recommendation)
            .fold(wanted, i32::min);
        let highest = within(down)
            .map(|(recommendation, _)| *recommendation)
            .fold(wanted, i32::max);
        self.recommendations.push((wanted, now));
        let reason_message = if wanted >= current { LOWEST } else { HIGHEST };
        (current.max(lowest).min(highest), reason_message)
    }

    fn within_rates(
        &self,
        current: i32,
        wanted: i32,
        bounds: Bounds<'_>,
        behavior: &HorizontalPodAutoscalerBehavior,
        now: u64,
    ) -> (i32, ReasonMessage) {
        if wanted > current {
            let rate_limit = self
                .rate_limit(current, behavior.scale_up.as_ref(), true, now)
                .max(current);
            let (most, reason_message) = if bounds.max > rate_limit {
                (rate_limit, TOO_FAST_UP)
            } else {
                (bounds.max, TOO_MANY)
            };
            if wanted > most {
                return (most, reason_message);
            }
        } else if wanted < current {
            let rate_limit = self
                .rate_limit(current, behavior.scale_down.as_ref(), false, now)
                .min(current);
            let (least, reason_message) = if bounds.min < rate_limit {
                (rate_limit, TOO_FAST_DOWN)
            } else {
                (bounds.min, TOO_FEW)
            };
            if wanted < least {
                return (least, reason_message);
            }
        }
        (wanted, WITHIN)
    }

    /// Returns the furthest replica count that the scaling policies of one direction allow now.
    fn rate_limit(&self, current: i32, rules: Option<&HPAScalingRules>, is_up: bool, now: u64) -> i32 {
        let select = rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max");
        if select == "Disabled" {
            return current;
        }
        let sum = |events: &[(i32, u64)], period_s: i32| -> i32 {
            let recent = events.iter().filter(|(_, at)| is_since(*at, period_s, now));
            recent.map(|(change, _)| *change).fold(0, i32::saturating_add)
        };
        let reach = |type_: &str, value: i32, period_s: i32| {
            let began = current - sum(&self.added, period_s) + sum(&self.removed, period_s);
            let share = f64::from(value) / 100.0;
            match (type_, is_up) {
                ("Pods", true) => began.saturating_add(value),
                ("Pods", false) => began.saturating_sub(value),
                // Round up, or small replica counts could never grow.
                (_, true) => (f64::from(began) * (1.0 + share)).ceil() as i32,
                (_, false) => (f64::from(began) * (1.0 - share)) as i32,
            }
        };
        let policies = rules.and_then(|rules| rules.policies.as_deref()).unwrap_or_default();
        let mut reaches: Vec<i32> = policies
            .iter()
            .map(|p| reach(&p.type_, p.value, p.period_seconds))
            .collect();
        if policies.is_empty() {
            reaches.push(reach("Percent", 100, 15));
            if is_up {
                reaches.push(reach("Pods", 4, 15));
            }
        }
        // The larger change is the higher count when scaling up, and the lower count when scaling down.
        let wants_highest = (select == "Min") != is_up;
        let chosen = if wants_highest {
            reaches.into_iter().max()
        } else {
            reaches.into_iter().min()
        };
        chosen.unwrap_or(current)
    }
}

fn is_since(at: u64, period_s: i32, now: u64) -> bool {
    at.saturating_add(u64::try_from(period_s).unwrap_or(0) * 1000) > now
}

fn within(current: i32, wanted: i32, bounds: Bounds<'_>) -> (i32, ReasonMessage) {
    let rate_limit = current.saturating_mul(2).max(UP_MIN);
    let (most, reason_message) = if bounds.max > rate_limit {
        (rate_limit, TOO_FAST_UP)
    } else {
        (bounds.max, TOO_MANY)
    };
    if wanted < bounds.min {
        (bounds.min, TOO_FEW)
    } else if wanted > most {
        (most, reason_message)
    } else {
        (wanted, WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn behavior(value: Value) -> HorizontalPodAutoscalerBehavior {
        serde_json::from_value(value).unwrap()
    }

    fn steps(
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        recommendations: &[(u64, i32)],
        mut current: i32,
    ) -> Vec<i32> {
        let mut history = History::default();
        let bounds = Bounds {
            min: 1,
            max: 50,
            behavior,
        };
        let mut steps = Vec::new();
        for (at_s, wanted) in recommendations {
            let now = 1_000_000 + at_s * 1000;
            history.begin(current, now);
            let next = history.limit(current, *wanted, bounds, now).replicas;
            if next != current {
                history.changed(behavior, current, next, now);
            }
            current = next;
            steps.push(current);
        }
        steps
    }

    #[test]
    fn default_behavior_doubles_up_and_delays_down() {
        assert_eq!(steps(None, &[(0, 30), (15, 30), (30, 30), (45, 60)], 1), [4, 8, 16, 32]);
        assert_eq!(steps(None, &[(0, 2), (299, 2), (301, 2)], 9), [9, 9, 2]);
    }

    #[test]
    fn behavior_sets_rates_and_windows() {
        let slow_up = behavior(json!({
            "scaleUp": {"stabilizationWindowSeconds": 0, "selectPolicy": "Max",
                "policies": [{"type": "Pods", "value": 2, "periodSeconds": 60}]},
            "scaleDown": {"selectPolicy": "Disabled", "policies": []},
        }));
        assert_eq!(
            steps(Some(&slow_up), &[(0, 9), (30, 9), (61, 9), (400, 1)], 1),
            [3, 3, 5, 5]
        );
        let fast_down = behavior(
            json!({"scaleDown": {"stabilizationWindowSeconds": 0, "selectPolicy": "Min",
            "policies": [{"type": "Percent", "value": 50, "periodSeconds": 60}, {"type": "Pods", "value": 3, "periodSeconds": 60}]}}),
        );
        assert_eq!(
            steps(Some(&fast_down), &[(0, 1), (61, 1), (122, 1), (183, 1)], 10),
            [7, 4, 2, 1]
        );
        let patient = behavior(json!({"scaleUp": {"stabilizationWindowSeconds": 60}}));
        assert_eq!(steps(Some(&patient), &[(0, 5), (30, 6), (61, 7)], 2), [2, 2, 6]);
    }

    fn rules() -> impl Strategy<Value = Value> {
        let policy = (prop_oneof![Just("Pods"), Just("Percent")], 1..200_i32, 1..600_i32);
        let policy =
            policy.prop_map(|(type_, value, period)| json!({"type": type_, "value": value, "periodSeconds": period}));
        let select = prop_oneof![Just("Max"), Just("Min"), Just("Disabled")];
        (prop::collection::vec(policy, 0..3), select, proptest::option::of(0..600_i32)).prop_map(|(policies, select, window)| {
            json!({"policies": policies, "selectPolicy": select, "stabilizationWindowSeconds": window})
        })
    }

    proptest! {
        #[test]
        fn replicas_never_leave_their_bounds(
            (min, max) in (1..20_i32).prop_flat_map(|min| (Just(min), min..60)),
            (up, down, has_behavior) in (rules(), rules(), any::<bool>()),
            recommendations in prop::collection::vec((0..200_u64, prop_oneof![0..100_i32, Just(i32::MAX)]), 1..40),
        ) {
            let behavior = behavior(json!({"scaleUp": up, "scaleDown": down}));
            let behavior = has_behavior.then_some(&behavior);
            let (mut history, mut current, mut now) = (History::default(), min, 1_000_000);
            for (pause_s, wanted) in recommendations {
                now += pause_s * 1000;
                history.begin(current, now);
                let limited = history.limit(current, wanted, Bounds { min, max, behavior }, now);
                prop_assert!((min..=max).contains(&limited.replicas), "{:?}", limited);
                if limited.replicas != current {
                    history.changed(behavior, current, limited.replicas, now);
                }
                current = limited.replicas;
            }
        }
    }
}
