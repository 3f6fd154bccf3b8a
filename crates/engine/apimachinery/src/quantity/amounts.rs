//! Resource lists (upstream `ResourceList`), and the total requests or limits of a pod's containers.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Quantity;

/// Quantities by resource name.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses a JSON resource list. Invalid quantities are left out.
pub fn read(value: &Value) -> Amounts {
    let fields = value.as_object().into_iter().flatten();
    fields
        .filter_map(|(name, amount)| Some((name.clone(), Quantity::read(amount).ok()?)))
        .collect()
}

/// Formats a resource list as a JSON object.
pub fn written(amounts: &Amounts) -> serde_json::Map<String, Value> {
    let write = |(name, amount): (&String, &Quantity)| (name.clone(), amount.to_string().into());
    amounts.iter().map(write).collect()
}

/// Adds `more` to `total`, resource by resource.
pub fn add(total: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = total.get(name).map_or(*amount, |before| before.plus(*amount));
        total.insert(name.clone(), sum);
    }
}

/// Raises each quantity in `total` to at least that in `other`.
pub fn largest(total: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        if total.get(name).is_none_or(|before| amount > before) {
            total.insert(name.clone(), *amount);
        }
    }
}

/// The lifetime of a container within its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerLifetime {
    /// Runs as long as the pod: a regular container or a sidecar (a restartable init container).
    LongRunning,
    /// Runs to completion before the next container starts: a regular init container.
    Init,
}

/// Returns a pod's peak resource use: the sum over regular containers and sidecars, or if larger, an init container
/// plus the sidecars started before it. `of` returns the resources of one container.
pub fn of_containers(
    containers: &[Value],
    init_containers: &[Value],
    of: impl Fn(&Value, ContainerLifetime) -> Amounts,
) -> Amounts {
    let mut total = Amounts::new();
    for container in containers {
        add(&mut total, &of(container, ContainerLifetime::LongRunning));
    }
    let (mut sidecars, mut starting) = (Amounts::new(), Amounts::new());
    for container in init_containers {
        if container["restartPolicy"] == "Always" {
            let own = of(container, ContainerLifetime::LongRunning);
            add(&mut total, &own);
            add(&mut sidecars, &own);
            largest(&mut starting, &sidecars);
        } else {
            let mut now = of(container, ContainerLifetime::Init);
            add(&mut now, &sidecars);
            largest(&mut starting, &now);
        }
    }
    largest(&mut total, &starting);
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sums_and_maxima() {
        let mut total = read(&json!({"a": "1", "b": "1"}));
        add(&mut total, &read(&json!({"a": "1", "c": "x"})));
        largest(&mut total, &read(&json!({"b": "2", "a": "1"})));
        assert_eq!(Value::Object(written(&total)), json!({"a": "2", "b": "2"}));
    }

    #[test]
    fn peak_includes_init_containers_and_earlier_sidecars() {
        let of = |amount: &str| json!({"cpu": amount});
        let mut sidecar = of("1");
        sidecar["restartPolicy"] = "Always".into();
        let total = of_containers(&[of("1"), of("500m")], &[of("2"), sidecar, of("4")], |container, _| {
            read(&json!({"cpu": container["cpu"]}))
        });
        assert_eq!(Value::Object(written(&total)), json!({"cpu": "5"}));
    }
}
