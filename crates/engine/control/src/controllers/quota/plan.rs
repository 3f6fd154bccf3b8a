//! Calculation of a ResourceQuota's status.

use engenho_controller_runtime::times;
use std::collections::{BTreeMap, BTreeSet};

use engenho_admission::quota::{self, ExtendedResources};
use engenho_apimachinery::quantity::Quantity;
use engenho_catalog::{Catalog, Resource, Verb};
use serde_json::{Map, Value, json};

/// Quantities by quota resource name.
pub(super) type Amounts = BTreeMap<String, Quantity>;

/// An API resource that quotas can count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CountedResource {
    pub group: String,
    pub plural: String,
    /// Storage key prefix of the resource.
    pub prefix: String,
}

impl CountedResource {
    /// Returns the storage key prefix within a Namespace.
    pub(crate) fn prefix_in(&self, namespace: &str) -> String {
        format!("{}{namespace}/", self.prefix)
    }
}

/// Returns the resources that quotas can count: namespaced resources with create, list, watch and delete, except
/// Events.
pub(super) fn countable(catalog: &Catalog) -> Vec<CountedResource> {
    let lives = |r: &Resource| {
        let verbs = [Verb::Create, Verb::List, Verb::Watch, Verb::Delete];
        r.namespaced && r.is_stored() && verbs.iter().all(|verb| r.verbs.contains(*verb))
    };
    let is_event = |r: &Resource| r.plural == "events" && matches!(&*r.group, "" | "events.k8s.io");
    let mut seen = BTreeSet::new();
    catalog
        .resources()
        .filter(|r| lives(r) && !is_event(r) && seen.insert((r.group.clone(), r.plural.clone())))
        .map(|r| CountedResource {
            group: r.group.to_string(),
            plural: r.plural.to_string(),
            prefix: r.storage_prefix(),
        })
        .collect()
}

/// Returns the resources that a quota limits.
pub(super) fn counted_by<'a>(
    quota: &Value,
    countable: &'a [CountedResource],
    extended: &ExtendedResources,
) -> Vec<&'a CountedResource> {
    let names = |of: &&CountedResource| !zero_usage(quota, of, extended).is_empty();
    countable.iter().filter(names).collect()
}

/// Returns the key prefixes to watch: one per resource and Namespace, or one per resource if that would exceed `max`.
pub(super) fn prefixes(homes: &[(&CountedResource, String)], max: usize) -> BTreeSet<String> {
    let near: BTreeSet<String> = homes.iter().map(|(of, namespace)| of.prefix_in(namespace)).collect();
    if near.len() <= max {
        return near;
    }
    homes.iter().map(|(of, _)| of.prefix.clone()).collect()
}

/// Returns the time, in Unix milliseconds, after which a terminating Pod is no longer charged because its grace period
/// has expired.
pub(super) fn overdue_unix_ms(of: &CountedResource, object: &Value) -> Option<u64> {
    if !of.group.is_empty() || of.plural != "pods" {
        return None;
    }
    let metadata = &object["metadata"];
    let deleted = times::parse(metadata["deletionTimestamp"].as_str()?)?;
    let grace = metadata["deletionGracePeriodSeconds"].as_u64()?;
    deleted.checked_add(grace.checked_mul(1000)?)
}

/// Returns one object's usage of a quota.
pub(super) fn usage(
    quota: &Value,
    of: &CountedResource,
    object: &Value,
    is_overdue: bool,
    extended: &ExtendedResources,
) -> Amounts {
    let ended;
    let object = if is_overdue {
        // Treat the Pod as terminated: it counts only toward the object count.
        let mut pod = object.clone();
        match pod["status"].as_object_mut() {
            Some(status) => {
                status.insert("phase".to_owned(), "Failed".into());
            }
            None => pod["status"] = json!({"phase": "Failed"}),
        }
        ended = pod;
        &ended
    } else {
        object
    };
    amounts(&quota::used(
        quota,
        &of.group,
        &of.plural,
        std::iter::once(object),
        extended,
    ))
}

/// Returns zero for each quota resource name that applies to the resource.
pub(super) fn zero_usage(quota: &Value, of: &CountedResource, extended: &ExtendedResources) -> Amounts {
    amounts(&quota::used(quota, &of.group, &of.plural, [].iter(), extended))
}

/// Adds one object's usage to a total.
pub(super) fn add(total: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = total.get(name).map_or(*amount, |before| before.plus(*amount));
        total.insert(name.clone(), sum);
    }
}

/// Returns the quota with its status updated, or `None` if it is unchanged. Usage of resources that cannot be counted
/// is preserved.
pub(super) fn with_status(quota: &Value, counted: &Amounts) -> Option<Value> {
    let (hard, status) = (fields(&quota["spec"]["hard"]), &quota["status"]);
    let before = amounts(&fields(&status["used"]));
    let mut used = before.clone();
    used.extend(counted.iter().map(|(name, amount)| (name.clone(), *amount)));
    used.retain(|name, _| hard.contains_key(name));
    if amounts(&hard) == amounts(&fields(&status["hard"])) && used == before {
        return None;
    }
    let written = used
        .iter()
        .map(|(name, amount)| (name.clone(), amount.to_string().into()));
    let written: Map<String, Value> = written.collect();
    let mut wanted = quota.clone();
    let mut status = fields(status);
    status.insert("hard".to_owned(), json!(hard));
    status.insert("used".to_owned(), written.into());
    wanted.as_object_mut()?.insert("status".to_owned(), status.into());
    Some(wanted)
}

fn amounts(list: &Map<String, Value>) -> Amounts {
    let read = list.iter().map(|(name, amount)| (name.clone(), Quantity::of(amount)));
    read.collect()
}

fn fields(value: &Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap_or_default()
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
