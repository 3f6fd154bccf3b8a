//! Scenarios with one kubelet that restart it, reset it or put its node under pressure. Each has a cluster of its own.

use super::world::{HostKind, World, on_hosts, with_deadline};
use super::{bad_input, containerd, host_access, pressure, resources, restart};

const ONE_HOST: [HostKind; 1] = [HostKind::RunsPods];
/// The only replica is on another disk than the one that fills up.
const WITH_SMALL_DISK: [HostKind; 2] = [HostKind::Serves, HostKind::HasLittleDisk];

#[test]
fn memory_pressure_evicts_the_pod_over_its_request() {
    on_hosts(&WITH_SMALL_DISK, Some(1), async |world: &mut World| {
        with_deadline(pressure::memory(world)).await
    });
}

#[test]
fn full_disk_evicts_the_writer_and_the_member_survives() {
    on_hosts(&WITH_SMALL_DISK, Some(1), async |world: &mut World| {
        with_deadline(pressure::disk(world)).await
    });
}

#[test]
fn claim_over_its_request_is_stopped_and_can_be_emptied() {
    on_hosts(&WITH_SMALL_DISK, Some(1), async |world: &mut World| {
        with_deadline(pressure::claim(world)).await
    });
}

#[test]
fn pods_and_logs_survive_a_killed_member() {
    on_hosts(&ONE_HOST, Some(1), async |world: &mut World| {
        with_deadline(restart::daemon(world)).await
    });
}

#[test]
#[ignore = "needs a kernel booted with cgroup_disable=cpu; `.ci/extended vm` runs it"]
fn pods_run_without_the_cpu_controller() {
    on_hosts(&ONE_HOST, Some(1), async |world: &mut World| {
        with_deadline(resources::without_cpu_controller(&world.default_namespace())).await
    });
}

#[test]
fn reset_removes_all_pods() {
    on_hosts(&ONE_HOST, Some(1), async |world: &mut World| {
        with_deadline(containerd::reset(world)).await
    });
}

#[test]
fn deleted_node_is_recreated_and_runs_pods() {
    on_hosts(&ONE_HOST, Some(1), async |world: &mut World| {
        with_deadline(host_access::deleted(world)).await
    });
}

#[test]
fn broken_and_abusive_pods_are_reported_and_contained() {
    on_hosts(&ONE_HOST, Some(1), async |world: &mut World| {
        with_deadline(bad_input::all(world)).await
    });
}
