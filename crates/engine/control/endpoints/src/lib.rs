//! Service networking controllers: EndpointSlices, Endpoints, load balancers, ServiceCIDRs and node IPAM.
//!
//! | module | writes |
//! |---|---|
//! | `endpoint_slices` | EndpointSlices of Services with a selector |
//! | `endpoints` | Endpoints of Services with a selector |
//! | `mirroring` | EndpointSlices that mirror user-managed Endpoints |
//! | `kubernetes_service` | Endpoints and EndpointSlice of the Service `kubernetes` |
//! | `load_balancer` | `status.loadBalancer` of Services, without a cloud provider |
//! | `dns` | the Service `kube-dns`, and the DaemonSet of `dns_pods` |
//! | `service_cidr` | the default ServiceCIDR; finalizer and `Ready` condition of each |
//! | `ipam` | `spec.podCIDRs` of Nodes |
//!
//! The first two share one index of the Pods that each Service selects, `selector_index`. `components` adds the
//! built-in components that a Service selects.

mod budget;
mod components;
mod dns;
mod dns_pods;
mod endpoint_slices;
mod endpoints;
#[cfg(test)]
mod fixtures;
mod ipam;
mod kubernetes_service;
mod load_balancer;
mod mirroring;
mod pods;
mod selector_index;
mod service_cidr;
mod slice;
mod trigger_time;
mod watch;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use engenho_controller_runtime::Manager;

pub use self::components::Component;
pub use self::load_balancer::{
    ADDRESS_SETTINGS, CLASS as NODE_BALANCER_CLASS, ENABLE_ANNOTATION as NODE_BALANCER_ANNOTATION, POOL_KEY,
    external_ips, is_eligible_node, is_excluded_node, uses_pool,
};

/// Adds the endpoints controllers and the load balancer controller.
pub fn add(manager: &mut Manager) {
    add_endpoints(manager);
    add_load_balancer(manager);
}

/// Adds the controller that gives LoadBalancer Services the addresses of the nodes.
pub fn add_load_balancer(manager: &mut Manager) {
    let balancer = load_balancer::NodeLoadBalancer::new(&manager.context().clone());
    let following = balancer.follow_ports();
    manager.add_reconciler(balancer);
    manager.add_task("load balancer port watch", |stop| async move {
        stop.run_until_cancelled(following).await.unwrap_or(())
    });
}

/// Adds the controller of the Service `kube-dns`. If `is_wanted` is false, the controller deletes the Service that it
/// created.
pub fn add_dns_service(manager: &mut Manager, is_wanted: bool) {
    manager.add_reconciler(dns::DnsService::new(&manager.context().clone(), is_wanted));
}

/// Adds the controllers that no add-on replaces.
pub fn add_endpoints(manager: &mut Manager) {
    let context = manager.context().clone();
    let selection = selector_index::SelectorIndex::follow(&context.cache);
    manager.add_reconciler(endpoint_slices::EndpointSliceController::new(
        &context,
        selection.clone(),
    ));
    manager.add_reconciler(endpoints::EndpointsController::new(&context, selection));
    manager.add_reconciler(mirroring::MirroringController::new(&context));
    add_cluster_addresses(manager);
}

/// Adds the part of [`add_endpoints`] that upstream runs in kube-apiserver: the endpoints of the Service `kubernetes`.
pub fn add_kubernetes_service(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(kubernetes_service::KubernetesService::new(&context));
}

/// Adds the part of [`add_endpoints`] that members need: ServiceCIDRs, the API's endpoints and node IPAM.
pub fn add_cluster_addresses(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(service_cidr::ServiceCidrController::new(&context));
    manager.add_reconciler(kubernetes_service::KubernetesService::new(&context));
    match ipam::NodeIpam::new(&context) {
        Ok(ipam) => manager.add_reconciler(ipam),
        Err(error) => tracing::error!(%error, "failed to start the node IPAM controller; nodes will get no pod CIDRs"),
    }
}
