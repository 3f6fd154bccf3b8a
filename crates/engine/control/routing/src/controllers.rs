//! The list of controllers to start, and their wiring.

use std::sync::Arc;

use engenho_controller_runtime::Manager;
use tokio::sync::watch;

use crate::feed::Feed;
use crate::host::Host;
use crate::member_report::MemberReports;
use crate::{acme, addresses, host_records, install, planner, status};

/// The parts to run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Serve Gateways and Ingresses.
    pub gateway: bool,
    /// Give LoadBalancer Services addresses from the pool.
    pub load_balancer: bool,
}

/// Adds the controllers of one term. `hosts` are the cluster's members.
///
/// With `is_hardened`, Ingresses can name servers outside the cluster only if the settings allow it.
pub fn add(
    manager: &mut Manager,
    hosts: watch::Receiver<Vec<Host>>,
    reports: watch::Receiver<MemberReports>,
    options: Options,
    is_hardened: bool,
) -> Arc<Feed> {
    let (context, feed) = (manager.context().clone(), Arc::new(Feed::default()));
    let requests = watch::Sender::new((!options.gateway).then(Vec::new));
    let allocator = addresses::Allocator::new(
        &context,
        hosts.clone(),
        requests.subscribe(),
        &feed,
        options.load_balancer,
    );
    let allocations = allocator.allocations();
    manager.add_task("address allocator trigger", |stop| allocator.triggers(stop));
    manager.add_reconciler(allocator);
    if !options.gateway {
        feed.set_config(&Default::default());
        return feed;
    }
    let (statuses, orders) = (Arc::new(status::Wanted::default()), watch::Sender::new(Vec::new()));
    manager.add_reconciler(install::Installer::new(&context));
    manager.add_reconciler(status::Writer::new(&context, Arc::clone(&statuses)));
    let issuer = acme::Issuer::new(&context, orders.subscribe(), hosts.clone(), Arc::clone(&feed));
    manager.add_task("ACME issuer trigger", |stop| issuer.triggers(stop));
    manager.add_reconciler(acme::Certificates::from(issuer));
    let owners = watch::Sender::new(None);
    let recorder = host_records::Recorder::new(&context, owners.subscribe());
    manager.add_task("host record trigger", |stop| recorder.triggers(stop));
    manager.add_reconciler(recorder);
    let outputs = planner::Outputs {
        feed: Arc::clone(&feed),
        statuses,
        requests,
        orders,
        owners,
    };
    let planner = planner::Planner::new(&context, hosts, reports, allocations, outputs, is_hardened);
    manager.add_task("route planner trigger", |stop| planner.triggers(stop));
    manager.add_reconciler(planner);
    feed
}
