//! Scenarios with one kubelet that do not disturb each other. See [`super::fixture`] for the cluster that they share.

use engenho_harness::eventually;

use super::SOON;
use super::fixture::on_shared_cluster;
use super::namespaced::Namespaced;
use super::{clients, containerd, host_access, images, lifecycle, objects, plugins, reachability, resources, volumes};

/// Waits over two minutes for image garbage collection. Its name sorts first, so that the other tests run during the wait.
#[test]
fn an_unused_image_is_collected_over_the_quota() {
    on_shared_cluster(async |world: &Namespaced<'_>| {
        images::import_collectable(world).await?;
        images::collected(world).await
    });
}

#[test]
fn deployment_is_reachable_by_name_cluster_ip_pod_ip_and_node_port() {
    on_shared_cluster(async |world: &Namespaced<'_>| reachability::deployment_in_every_way(world).await);
}

#[test]
fn private_image_needs_its_pull_secret() {
    on_shared_cluster(async |world: &Namespaced<'_>| images::private(world).await);
}

#[test]
fn tag_means_the_last_push_or_import_and_a_fallback_warns() {
    on_shared_cluster(async |world: &Namespaced<'_>| images::moved_tag(world).await);
}

#[test]
fn image_of_another_member_runs_without_a_registry() {
    on_shared_cluster(async |world: &Namespaced<'_>| containerd::image_of_a_peer(world).await);
}

#[test]
fn pod_reaches_the_kubernetes_service() {
    on_shared_cluster(async |world: &Namespaced<'_>| host_access::api(world).await);
}

#[test]
fn kubectl_exec_works_through_the_local_member() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::exec(world, "n1").await);
}

#[test]
fn kubectl_exec_works_through_a_worker() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::exec(world, "n2").await);
}

#[test]
fn kubectl_logs_works_through_the_local_member() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::logs(world, "n1").await);
}

#[test]
fn kubectl_logs_works_through_a_worker() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::logs(world, "n2").await);
}

#[test]
fn kubectl_cp_works_through_the_local_member() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::cp(world, "n1").await);
}

#[test]
fn kubectl_cp_works_through_a_worker() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::cp(world, "n2").await);
}

#[test]
fn kubectl_port_forward_works_through_the_local_member() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::port_forward(world, "n1").await);
}

#[test]
fn kubectl_port_forward_works_through_a_worker() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::port_forward(world, "n2").await);
}

#[test]
fn kubectl_run_and_debug_works_through_the_local_member() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::run_and_debug(world, "n1").await);
}

#[test]
fn kubectl_run_and_debug_works_through_a_worker() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::run_and_debug(world, "n2").await);
}

#[test]
fn kubectl_top_works_through_the_local_member() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::top(world, "n1").await);
}

#[test]
fn kubectl_top_works_through_a_worker() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::top(world, "n2").await);
}

#[test]
fn kubectl_exec_works_over_spdy() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::exec(&world.with_spdy(), "n2").await);
}

#[test]
fn kubectl_port_forward_works_over_spdy() {
    on_shared_cluster(async |world: &Namespaced<'_>| clients::port_forward(&world.with_spdy(), "n2").await);
}

#[test]
fn init_containers_sidecars_and_hooks_run_in_order() {
    on_shared_cluster(async |world: &Namespaced<'_>| lifecycle::order(world).await);
}

#[test]
fn liveness_probe_and_active_deadline_are_enforced() {
    on_shared_cluster(async |world: &Namespaced<'_>| lifecycle::probes(world).await);
}

#[test]
fn security_contexts_are_applied() {
    on_shared_cluster(async |world: &Namespaced<'_>| lifecycle::security(world).await);
}

#[test]
fn running_container_is_resized_in_place() {
    on_shared_cluster(async |world: &Namespaced<'_>| lifecycle::resize(world).await);
}

#[test]
fn container_over_its_memory_limit_is_killed() {
    on_shared_cluster(async |world: &Namespaced<'_>| resources::out_of_memory(world).await);
}

#[test]
fn static_pod_follows_its_manifest() {
    on_shared_cluster(async |world: &Namespaced<'_>| lifecycle::static_pods(world).await);
}

#[test]
fn kubelet_metrics_are_in_the_reference() {
    on_shared_cluster(async |world: &Namespaced<'_>| {
        let pod = objects::pod("measured", &["serve"]);
        world.session().apply(&[pod]).await?;
        world.session().ready("app=measured", 1).await?;
        let api = world.cluster.member("n1")?.api()?;
        for path in ["", "/cadvisor", "/probes", "/resource", "/slis"] {
            let reply = api.get(&format!("/api/v1/nodes/n1/proxy/metrics{path}")).await?;
            crate::reference::ensure_documented(std::str::from_utf8(&reply.want(200)?.body)?)?;
        }
        Ok(())
    });
}

/// Grafana's k8s-monitoring chart picks its log parser by the ID's scheme, and drops network series without an image.
#[test]
fn collectors_recognise_containers_and_pods() {
    on_shared_cluster(async |world: &Namespaced<'_>| {
        world.session().apply(&[objects::pod("collected", &["serve"])]).await?;
        let pods = world.session().ready("app=collected", 1).await?;
        let id = pods[0]["status"]["containerStatuses"][0]["containerID"].as_str();
        let id = id.and_then(|id| id.strip_prefix("containerd://"));
        anyhow::ensure!(id.is_some_and(|id| id.len() == 64), "{pods:?}");
        let api = world.cluster.member("n1")?.api()?;
        eventually("the pod's network series has an image", SOON, async || {
            let reply = api.get("/api/v1/nodes/n1/proxy/metrics/cadvisor").await?;
            let text = String::from_utf8_lossy(&reply.want(200)?.body).into_owned();
            let parts = [
                "container_network_receive_bytes_total{",
                "image=\"pause\"",
                "pod=\"collected\"",
            ];
            let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
            anyhow::ensure!(text.lines().any(has_parts), "no such series");
            Ok(())
        })
        .await
    });
}

#[test]
fn grpc_probe_sets_readiness() {
    on_shared_cluster(async |world: &Namespaced<'_>| lifecycle::grpc(world).await);
}

#[test]
fn cpu_limits_sysctls_and_namespaces_are_applied() {
    on_shared_cluster(async |world: &Namespaced<'_>| host_access::isolation(world).await);
}

#[test]
fn apparmor_profile_is_enforced() {
    on_shared_cluster(async |world: &Namespaced<'_>| host_access::apparmor(world).await);
}

#[test]
fn ephemeral_storage_limits_evict_pods() {
    on_shared_cluster(async |world: &Namespaced<'_>| host_access::storage(world).await);
}

#[test]
fn host_port_and_kubelet_port_are_served() {
    on_shared_cluster(async |world: &Namespaced<'_>| host_access::ports(world).await);
}

#[test]
fn bandwidth_annotations_become_qdiscs() {
    on_shared_cluster(async |world: &Namespaced<'_>| host_access::bandwidth(world).await);
}

#[test]
fn ephemeral_volumes_are_mounted() {
    on_shared_cluster(async |world: &Namespaced<'_>| volumes::kinds(world).await);
}

#[test]
fn persistent_volume_outlives_its_pod() {
    on_shared_cluster(async |world: &Namespaced<'_>| volumes::claims(world).await);
}

#[test]
fn device_plugin_and_cdi_provide_a_device() {
    on_shared_cluster(async |world: &Namespaced<'_>| plugins::device(world).await);
}

#[test]
fn csi_volume_is_attached_staged_and_published() {
    on_shared_cluster(async |world: &Namespaced<'_>| plugins::storage(world).await);
}
