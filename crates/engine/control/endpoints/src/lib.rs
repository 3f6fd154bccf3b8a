//! Controllers of what stands behind Services.
//!
//! | module | what it writes |
//! |---|---|
//! | `slices` | EndpointSlices of Services that select Pods |
//! | `legacy` | their Endpoints |
//! | `mirror` | EndpointSlices for Endpoints that somebody else wrote |
//! | `api` | both for the Service `kubernetes` |
//! | `balancer` | `status.loadBalancer` of Services, where no cloud does |
//! | `dns` | the Service `kube-dns` |
//! | `ranges` | ServiceCIDRs: finalizer, condition, the default one |
//! | `ipam` | `spec.podCIDRs` of Nodes |
//!
//! Which Pods a Service selects is kept in one index, `selection`, for all of them.

mod api;
mod balancer;
mod dns;
#[cfg(test)]
mod examples;
mod ipam;
mod legacy;
mod mirror;
mod pods;
mod ranges;
mod selection;
mod slice;
mod slices;
mod triggers;
mod watch;

use engenho_controller_runtime::Starter;

/// Adds the controllers of endpoints and load balancers.
pub fn add(starter: &mut Starter) {
    add_endpoints(starter);
    add_load_balancer(starter);
}

/// Adds the controller that gives LoadBalancer Services the addresses of the nodes.
pub fn add_load_balancer(starter: &mut Starter) {
    starter.keyed(balancer::Balancer::new(&starter.frame().clone()));
}

/// Adds the controller of the Service `kube-dns`. Unless `is_wanted`, it removes the one that it made.
pub fn add_dns_service(starter: &mut Starter, is_wanted: bool) {
    starter.whole(dns::DnsService::new(&starter.frame().clone(), is_wanted));
}

/// Adds the controllers that no add-on replaces.
pub fn add_endpoints(starter: &mut Starter) {
    let frame = starter.frame().clone();
    let selection = selection::Selection::follow(&frame.cache);
    starter.keyed(slices::Slices::new(&frame, selection.clone()));
    starter.keyed(legacy::Legacy::new(&frame, selection));
    starter.keyed(mirror::Mirror::new(&frame));
    starter.keyed(ranges::Ranges::new(&frame));
    starter.whole(api::Api::new(&frame));
    match ipam::NodeIpam::new(&frame) {
        Ok(ipam) => starter.keyed(ipam),
        Err(error) => tracing::error!(%error, "nodes get no addresses for their pods"),
    }
}
