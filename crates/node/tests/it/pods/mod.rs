//! End-to-end tests with real pods: containers, networking, volumes and kubectl.
//!
//! Hosts are network namespaces. Scenarios with one kubelet are one test each: `shared_cluster` has those that can
//! share a cluster, and `own_cluster` the disruptive ones. The tests in this file run several dependent parts on one
//! cluster. A failed part does not stop the others. `ENGENHO_TEST_PARTS=logs,exec` runs only the parts with these words
//! in their names.

mod bad_input;
mod clients;
mod connectivity;
mod containerd;
mod drill;
mod encryption;
mod fixture;
mod gateway;
mod helm_charts;
mod helper_processes;
mod host_access;
mod images;
mod keys;
mod lifecycle;
mod namespaced;
mod nat;
mod node_lost;
mod objects;
mod own_cluster;
mod plugins;
mod policies;
mod pressure;
mod provisioned;
mod reachability;
mod resources;
mod restart;
mod restore_claims;
mod secret_references;
mod services;
mod session;
mod shared_cluster;
mod shop;
mod signed;
mod tasks;
mod timeline;
mod volume_backup;
mod volumes;
mod wasm;
mod world;

use std::time::Duration;

pub(crate) use session::Session;
pub(crate) use world::missing;
use world::{HostKind, Parts, World, on_hosts};

/// Maximum time for a change to a few pods in a debug build on a busy machine.
const SOON: Duration = Duration::from_secs(60);

#[test]
#[ignore = "takes minutes; `.ci/extended long` runs it"]
fn pods_run_with_containerd_and_external_cni_plugins() {
    on_hosts(
        &[HostKind::RunsContainerd, HostKind::Serves],
        Some(1),
        async |world: &mut World| {
            let mut parts = Parts::default();
            parts
                .run(
                    "deployment connectivity",
                    reachability::deployment_in_every_way(&world.default_namespace()),
                )
                .await;
            parts
                .run(
                    "image from a peer",
                    containerd::image_of_a_peer(&world.default_namespace()),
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
                .run(
                    "policies apply from the first packet",
                    policies::from_the_first_packet(world),
                )
                .await;
            parts
                .run("graceful node shutdown", containerd::machine_goes_down(world))
                .await;
            parts.run("a reset leaves no pod", containerd::reset(world)).await;
            parts.end()
        },
    );
}

#[test]
fn pods_on_three_hosts() {
    on_hosts(&[HostKind::RunsPods; 3], None, async |world: &mut World| {
        let mut parts = Parts::default();
        parts.run("a pod on each host", connectivity::start(world)).await;
        parts
            .run("pods and services reach each other", connectivity::matrix(world))
            .await;
        parts.run("DNS names", connectivity::names(world)).await;
        parts.run("service types", services::kinds(world)).await;
        parts.run("services without endpoints", services::emptied(world)).await;
        parts.run("zone-aware services", services::zones(world)).await;
        parts
            .run("isolated from the first packet", services::isolated_at_once(world))
            .await;
        parts.run("network policies", policies::all(world)).await;
        parts.run("a rollout loses no request", restart::rollout(world)).await;
        parts
            .run(
                "pods and services survive a control plane outage",
                restart::control_plane(world),
            )
            .await;
        parts.run("traffic leaves a dead host", node_lost::traffic(world)).await;
        parts.end()
    });
}

#[test]
fn pods_run_on_node_class_members() {
    let hosts = [HostKind::RunsPods, HostKind::IsNode, HostKind::IsNode];
    on_hosts(&hosts, Some(1), async |world: &mut World| {
        let mut parts = Parts::default();
        parts.run("a pod on each host", connectivity::start(world)).await;
        parts
            .run("pods and services reach each other", connectivity::matrix(world))
            .await;
        parts.run("DNS names", connectivity::names(world)).await;
        parts
            .run("isolated from the first packet", services::isolated_at_once(world))
            .await;
        parts
            .run("exec through a node", clients::exec(&world.default_namespace(), "n3"))
            .await;
        parts.run("restarts keep pods ready", restart::stays_ready(world)).await;
        parts.run("keys are rotated under a pod", keys::rotated(world)).await;
        parts.end()
    });
}

#[test]
#[ignore = "takes minutes; `.ci/extended long` runs it"]
fn pods_on_workers_with_dual_stack() {
    on_hosts(&[HostKind::HasDualStack; 4], Some(1), async |world: &mut World| {
        let mut parts = Parts::default();
        parts
            .run("dual-stack with direct routes", services::dual_stack(world))
            .await;
        parts
            .run("a large ConfigMap comes from a peer", volumes::passed_on(world))
            .await;
        parts.run("dual-stack over VXLAN", services::tunnelled(world)).await;
        parts.end()
    });
}
