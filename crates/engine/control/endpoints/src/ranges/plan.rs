//! What a ServiceCIDR needs: a finalizer and a condition while it is there, and to be let go when no address needs it.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_controller_runtime::times;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// Keeps a range as long as addresses need it.
pub(super) const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const READY: &str = "Ready";
/// So long a range that is being deleted stays after its last address: some request may still take one.
const GRACE_MS: u64 = 10_000;

/// The next thing to do about a ServiceCIDR.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Nothing.
    None,
    /// Look again after so many milliseconds.
    Wait(u64),
    /// Write these finalizers.
    Finalizers(Vec<String>),
    /// Write these conditions.
    Conditions(Vec<Condition>),
}

/// Its networks; those that are none are left out.
pub(super) fn networks(range: &ServiceCIDR) -> impl Iterator<Item = IpNet> + '_ {
    let cidrs = range.spec.as_ref().and_then(|spec| spec.cidrs.as_deref());
    cidrs.unwrap_or_default().iter().filter_map(|cidr| cidr.parse().ok())
}

/// Whether a ServiceCIDR has an address.
pub(super) fn contains(range: &ServiceCIDR, address: &IpAddr) -> bool {
    networks(range).any(|network| network.contains(address))
}

/// What is there besides the ServiceCIDR.
pub(super) struct View<'a> {
    /// All ServiceCIDRs, this one among them.
    pub all: &'a [Arc<ServiceCIDR>],
    /// The addresses that Services have; only needed if this one is being deleted.
    pub taken: &'a [Arc<IPAddress>],
    /// Milliseconds since the Unix epoch.
    pub now_unix_ms: u64,
}

/// Decides.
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

/// Whether some address would be in no range without this one.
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
