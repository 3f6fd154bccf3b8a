//! Pods on real hosts: containers, networks, volumes and all that people do with them, through kubectl.
//!
//! Each test has one cluster on hosts of its own (network namespaces) and goes through many parts on it. A part that fails
//! does not keep the others from running. `ENGENHO_TEST_PARTS=logs,exec` runs only parts with these words in their names.

mod bad_input;
mod clients;
mod encryption;
mod fleet;
mod images;
mod keys;
mod lifecycle;
mod machine;
mod node_lost;
mod objects;
mod others;
mod plugins;
mod policies;
mod pressure;
mod reach;
mod restart;
mod services;
mod session;
mod volumes;
mod world;

use std::time::Duration;

pub use world::missing;
use world::{Machine, Parts, World, on_hosts};

/// How long a change of a few pods may take, unoptimised and on a busy machine.
const SOON: Duration = Duration::from_secs(60);

#[test]
fn pods_on_one_host() {
    // The second member has no pods: what is asked of it goes over the mesh.
    let hosts = [Machine::RunsPods, Machine::Serves, Machine::HasLittleDisk];
    on_hosts(&hosts, Some(1), async |world: &mut World| {
        let mut parts = Parts::default();
        parts
            .run(
                "a deployment is reached in every way",
                reach::deployment_in_every_way(world),
            )
            .await;
        parts.run("images: more than the quota", images::hoard(world)).await;
        parts.run("images: of a private registry", images::private(world)).await;
        parts
            .run("machine: the API is reached from a pod", machine::api(world))
            .await;
        for member in ["n1", "n2"] {
            parts
                .run(&format!("exec through {member}"), clients::exec(world, member))
                .await;
            parts
                .run(&format!("logs through {member}"), clients::logs(world, member))
                .await;
            parts
                .run(&format!("cp through {member}"), clients::cp(world, member))
                .await;
            parts
                .run(
                    &format!("port-forward through {member}"),
                    clients::port_forward(world, member),
                )
                .await;
            parts
                .run(
                    &format!("run and debug through {member}"),
                    clients::run_and_debug(world, member),
                )
                .await;
            parts
                .run(&format!("top through {member}"), clients::top(world, member))
                .await;
        }
        parts.run("the image of a peer", others::image_of_a_peer(world)).await;
        world.kubectl.websockets = false;
        parts.run("exec over SPDY", clients::exec(world, "n2")).await;
        parts
            .run("port-forward over SPDY", clients::port_forward(world, "n2"))
            .await;
        world.kubectl.websockets = true;
        parts.run("pressure: too little memory", pressure::memory(world)).await;
        parts
            .run("pressure: a full disk is survived", pressure::disk(world))
            .await;
        parts
            .run("images: what no pod needs is collected", images::collected(world))
            .await;
        parts.run("pods outlive the daemon", restart::daemon(world)).await;
        parts.run("a reset leaves no pod", others::reset(world)).await;
        parts.end()
    });
}

#[test]
fn pod_lifecycle_volumes_and_plugins() {
    let hosts = [Machine::RunsPods, Machine::Serves, Machine::HasLittleDisk];
    on_hosts(&hosts, Some(1), async |world: &mut World| {
        let mut parts = Parts::default();
        parts.run("lifecycle: order and hooks", lifecycle::order(world)).await;
        parts
            .run("lifecycle: probes and deadlines", lifecycle::probes(world))
            .await;
        parts
            .run("lifecycle: security contexts", lifecycle::security(world))
            .await;
        parts.run("lifecycle: resize", lifecycle::resize(world)).await;
        parts.run("lifecycle: static pods", lifecycle::static_pods(world)).await;
        parts.run("lifecycle: gRPC probes", lifecycle::grpc(world)).await;
        parts
            .run("machine: limits and namespaces", machine::isolation(world))
            .await;
        parts.run("machine: AppArmor", machine::apparmor(world)).await;
        parts
            .run("machine: what writes too much is evicted", machine::storage(world))
            .await;
        parts.run("machine: ports of the host", machine::ports(world)).await;
        parts.run("machine: bandwidth", machine::bandwidth(world)).await;
        parts
            .run("machine: a deleted Node comes back whole", machine::deleted(world))
            .await;
        parts.run("volumes of all kinds", volumes::kinds(world)).await;
        parts.run("volumes outlive pods", volumes::claims(world)).await;
        parts.run("bad input is explained", bad_input::all(world)).await;
        parts.run("plugins: a device", plugins::device(world)).await;
        parts.run("plugins: a storage driver", plugins::storage(world)).await;
        parts.end()
    });
}

#[test]
fn pods_of_containerd_with_plugins_of_others() {
    on_hosts(
        &[Machine::RunsContainerd, Machine::Serves],
        Some(1),
        async |world: &mut World| {
            let mut parts = Parts::default();
            parts
                .run(
                    "a deployment is reached in every way",
                    reach::deployment_in_every_way(world),
                )
                .await;
            parts.run("the image of a peer", others::image_of_a_peer(world)).await;
            parts.run("exec", clients::exec(world, "n1")).await;
            parts.run("logs", clients::logs(world, "n1")).await;
            parts.run("port-forward", clients::port_forward(world, "n1")).await;
            parts.run("run and debug", clients::run_and_debug(world, "n1")).await;
            parts.run("top", clients::top(world, "n1")).await;
            parts
                .run("pods end with their machine", others::machine_goes_down(world))
                .await;
            parts.run("a reset leaves no pod", others::reset(world)).await;
            parts.end()
        },
    );
}

#[test]
fn pods_on_three_hosts() {
    on_hosts(&[Machine::RunsPods; 3], None, async |world: &mut World| {
        let mut parts = Parts::default();
        parts.run("a pod on each host", fleet::start(world)).await;
        parts
            .run("pods and services reach each other", fleet::matrix(world))
            .await;
        parts.run("names", fleet::names(world)).await;
        parts.run("kinds of services", services::kinds(world)).await;
        parts
            .run("services that lose their pods", services::emptied(world))
            .await;
        parts.run("services near by zone", services::zones(world)).await;
        parts
            .run("isolated from the first packet", services::isolated_at_once(world))
            .await;
        parts.run("network policies", policies::all(world)).await;
        parts.run("a rollout loses no request", restart::rollout(world)).await;
        parts
            .run(
                "pods and services go on without any daemon",
                restart::control_plane(world),
            )
            .await;
        parts.run("traffic leaves a dead host", node_lost::traffic(world)).await;
        parts.end()
    });
}

#[test]
fn pods_on_members_of_the_class_node() {
    let hosts = [Machine::RunsPods, Machine::IsNode, Machine::IsNode];
    on_hosts(&hosts, Some(1), async |world: &mut World| {
        let mut parts = Parts::default();
        parts.run("a pod on each host", fleet::start(world)).await;
        parts
            .run("pods and services reach each other", fleet::matrix(world))
            .await;
        parts.run("names", fleet::names(world)).await;
        parts
            .run("isolated from the first packet", services::isolated_at_once(world))
            .await;
        parts.run("exec through a node", clients::exec(world, "n3")).await;
        parts.run("keys are rotated under a pod", keys::rotated(world)).await;
        parts.end()
    });
}

#[test]
fn pods_on_workers_with_dual_stack() {
    on_hosts(&[Machine::HasDualStack; 4], Some(1), async |world: &mut World| {
        let mut parts = Parts::default();
        parts.run("both families by routes", services::dual_stack(world)).await;
        parts
            .run("a large ConfigMap is passed on", volumes::passed_on(world))
            .await;
        parts
            .run("both families in the tunnel", services::tunnelled(world))
            .await;
        parts.end()
    });
}
