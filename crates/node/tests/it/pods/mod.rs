//! Pods on real hosts: containers, networks, volumes and all that people do with them, through kubectl.
//!
//! Hosts are network namespaces. Scenarios with one kubelet are one test each: `shared_cluster` has those that can share a
//! cluster, and `own_cluster` the disruptive ones. The tests in this file go through several dependent parts on one cluster.
//! A part that fails does not keep the others from running. `ENGENHO_TEST_PARTS=logs,exec` runs only parts with these words
//! in their names.

mod bad_input;
mod clients;
mod encryption;
mod fixture;
mod fleet;
mod images;
mod keys;
mod lifecycle;
mod machine;
mod namespaced;
mod node_lost;
mod objects;
mod others;
mod own_cluster;
mod plugins;
mod policies;
mod pressure;
mod reach;
mod restart;
mod services;
mod session;
mod shared_cluster;
mod volumes;
mod world;

use std::time::Duration;

pub use world::missing;
use world::{Machine, Parts, World, on_hosts};

/// How long a change of a few pods may take, unoptimised and on a busy machine.
const SOON: Duration = Duration::from_secs(60);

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
                    reach::deployment_in_every_way(&world.default_namespace()),
                )
                .await;
            parts
                .run(
                    "the image of a peer",
                    others::image_of_a_peer(&world.default_namespace()),
                )
                .await;
            parts.run("exec", clients::exec(&world.default_namespace(), "n1")).await;
            parts.run("logs", clients::logs(&world.default_namespace(), "n1")).await;
            parts
                .run("port-forward", clients::port_forward(&world.default_namespace(), "n1"))
                .await;
            parts
                .run(
                    "run and debug",
                    clients::run_and_debug(&world.default_namespace(), "n1"),
                )
                .await;
            parts.run("top", clients::top(&world.default_namespace(), "n1")).await;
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
        parts
            .run("exec through a node", clients::exec(&world.default_namespace(), "n3"))
            .await;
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
