//! Finalizer and `Ready` condition of a ServiceCIDR.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_controller_runtime::times;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// Blocks deletion while IPAddresses depend on the ServiceCIDR.
pub(super) const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const READY: &str = "Ready";
/// Minimum time between a ServiceCIDR's deletion timestamp and the removal of its finalizer. An in-flight request may
/// still allocate from it.
const GRACE_MS: u64 = 10_000;

/// The next action for a ServiceCIDR.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Nothing.
    None,
    /// Requeue after this many milliseconds.
    Wait(u64),
    /// Write these finalizers.
    Finalizers(Vec<String>),
    /// Write these conditions.
    Conditions(Vec<Condition>),
}

/// Returns a ServiceCIDR's networks, skipping invalid ones.
pub(super) fn networks(range: &ServiceCIDR) -> impl Iterator<Item = IpNet> + '_ {
    let cidrs = range.spec.as_ref().and_then(|spec| spec.cidrs.as_deref());
    cidrs.unwrap_or_default().iter().filter_map(|cidr| cidr.parse().ok())
}

/// Returns whether a ServiceCIDR contains an IP.
pub(super) fn contains(range: &ServiceCIDR, address: &IpAddr) -> bool {
    networks(range).any(|network| network.contains(address))
}

/// Further inputs of [`plan`].
pub(super) struct View<'a> {
    /// All ServiceCIDRs, including the one being reconciled.
    pub all: &'a [Arc<ServiceCIDR>],
    /// The IPAddresses of Services. Needed only for a terminating ServiceCIDR.
    pub taken: &'a [Arc<IPAddress>],
    /// Milliseconds since the Unix epoch.
    pub now_unix_ms: u64,
}

/// Returns the next action for a ServiceCIDR.
pub(super) fn plan(range: &ServiceCIDR, view: &View<'_>) -> Step {
    let now_unix_ms = view.now_unix_ms;
    let finalizers = range.metadata.finalizers.as_deref().unwrap_or_default();
    let has_finalizer = finalizers.iter().any(|finalizer| finalizer == FINALIZER);
    let Some(deleted) = &range.metadata.deletion_timestamp else {
        if !has_finalizer {
            let own = [FINALIZER.to_owned()];
            return Step::Finalizers(finalizers.iter().cloned().chain(own).collect());
        }
        return condition(range, "True", "", "Kubernetes Service CIDR is ready", now_unix_ms);
    };
    if !has_finalizer {
        return Step::None;
    }
    if is_needed(range, view.all, view.taken) {
        let message =
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
        return condition(range, "False", "Terminating", message, now_unix_ms);
    }
    let end = times::unix_ms(deleted) + GRACE_MS;
    if now_unix_ms < end {
        return Step::Wait(end - now_unix_ms);
    }
    Step::Finalizers(
        finalizers
            .iter()
            .filter(|finalizer| *finalizer != FINALIZER)
            .cloned()
            .collect(),
    )
}

/// Returns whether some allocated IP is covered by no other ServiceCIDR.
fn is_needed(range: &ServiceCIDR, all: &[Arc<ServiceCIDR>], taken: &[Arc<IPAddress>]) -> bool {
    let others = || all.iter().filter(|other| other.metadata.name != range.metadata.name);
    let mut addresses = taken
        .iter()
        .filter_map(|address| address.metadata.name.as_ref()?.parse::<IpAddr>().ok());
    addresses.any(|address| contains(range, &address) && !others().any(|other| contains(other, &address)))
}

fn condition(range: &ServiceCIDR, status: &str, reason: &str, message: &str, now_unix_ms: u64) -> Step {
    let conditions = range.status.as_ref().and_then(|status| status.conditions.as_deref());
    let mut conditions = conditions.unwrap_or_default().to_vec();
    let at = conditions.iter().position(|condition| condition.type_ == READY);
    let old = at.map(|at| &conditions[at]);
    if old.is_some_and(|old| old.status == status && old.reason == reason && old.message == message) {
        return Step::None;
    }
    let since = old
        .filter(|old| old.status == status)
        .map(|old| old.last_transition_time.clone());
    let new = Condition {
        last_transition_time: since.unwrap_or_else(|| times::typed(now_unix_ms)),
        message: message.to_owned(),
        observed_generation: None,
        reason: reason.to_owned(),
        status: status.to_owned(),
        type_: READY.to_owned(),
    };
    match at {
        Some(at) => conditions[at] = new,
        None => conditions.push(new),
    }
    Step::Conditions(conditions)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
