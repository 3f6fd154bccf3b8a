//! The leader's controllers for traffic from outside the cluster: Gateway API, Ingress, virtual IPs and ACME.
//!
//! They compute one configuration for all members, and publish it in a [`Feed`].
//!
//! | part | path |
//! |---|---|
//! | the CRDs and classes of a new cluster | `install/` |
//! | Gateway API's objects, with the fields that are read | `api/` |
//! | configuration and statuses from those objects, without I/O | `translate/` |
//! | the loop around that, and its view of the cluster | `planner.rs`, `cluster.rs` |
//! | the stored owners of host names | `host_records.rs` |
//! | status updates | `status.rs` |
//! | addresses from the pool, and their holders | `addresses/` |
//! | ACME certificates | `acme/` |

mod acme;
mod addresses;
mod api;
mod cluster;
mod feed;
mod host;
mod host_records;
mod install;
mod planner;
mod status;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod translate;

use std::sync::Arc;

use engenho_controller_runtime::{Cache, Kind, Manager};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::addresses::pool::{Pool, PoolError};
pub use self::feed::{Feed, Poll, Reply};
pub use self::host::{Health, Host};

/// The name of the GatewayClass and the IngressClass.
const CLASS: &str = "engenho";
/// The controller that those classes name.
const CONTROLLER: &str = "engenho.io/gateway";
const SYSTEM: &str = "kube-system";

/// The parts to run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Serve Gateways and Ingresses.
    pub gateway: bool,
    /// Give LoadBalancer Services addresses from the pool.
    pub load_balancer: bool,
}

/// Adds the controllers of one term. `hosts` are the cluster's members.
pub fn add(manager: &mut Manager, hosts: watch::Receiver<Vec<Host>>, options: Options) -> Arc<Feed> {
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
    manager.add_named_task("address allocator trigger", |stop| allocator.triggers(stop));
    manager.add_controller(allocator);
    if !options.gateway {
        feed.set_config(&Default::default());
        return feed;
    }
    let (statuses, orders) = (Arc::new(status::Wanted::default()), watch::Sender::new(Vec::new()));
    manager.add_controller(install::Installer::new(&context));
    manager.add_reconciler(status::Writer::new(&context, Arc::clone(&statuses)));
    let issuer = acme::Issuer::new(&context, orders.subscribe(), hosts.clone(), Arc::clone(&feed));
    manager.add_named_task("ACME issuer trigger", |stop| issuer.triggers(stop));
    manager.add_controller(issuer);
    let owners = watch::Sender::new(None);
    let recorder = host_records::Recorder::new(&context, owners.subscribe());
    manager.add_named_task("host record trigger", |stop| recorder.triggers(stop));
    manager.add_controller(recorder);
    let outputs = planner::Outputs {
        feed: Arc::clone(&feed),
        statuses,
        requests,
        orders,
        owners,
    };
    let planner = planner::Planner::new(&context, hosts, allocations, outputs);
    manager.add_named_task("route planner trigger", |stop| planner.triggers(stop));
    manager.add_controller(planner);
    feed
}

/// Wakes a singleton controller.
#[derive(Clone, Default)]
struct Trigger(watch::Sender<u64>);

impl Trigger {
    fn fire(&self) {
        self.0.send_modify(|count| *count += 1);
    }

    /// Fires when an object changes whose old or new state is relevant.
    fn on<T: Kind>(&self, cache: &Cache, is_relevant: impl Fn(&T, &Cache) -> bool + Send + Sync + 'static) {
        let trigger = self.clone();
        cache.subscribe::<T>(move |change, cache| {
            if change.states().any(|object| is_relevant(object, cache)) {
                trigger.fire();
            }
        });
    }

    /// Fires at each change of either channel, until `stop`.
    async fn follow<A, B>(self, mut one: watch::Receiver<A>, mut other: watch::Receiver<B>, stop: CancellationToken) {
        loop {
            tokio::select! {
                Ok(()) = one.changed() => self.fire(),
                Ok(()) = other.changed() => self.fire(),
                () = stop.cancelled() => return,
            }
        }
    }
}

/// Sets the value of a channel, and notifies its receivers only if the value differs.
fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|current| {
        let differs = *current != value;
        *current = value;
        differs
    });
}
