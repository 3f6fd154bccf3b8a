//! Conformance checks of pod sandboxes and their shared namespaces.

use super::{Case, namespaces, security};
use crate::{RuntimeError, v1};

pub(super) async fn sandbox_life_cycle(case: Case) {
    let runtime = &case.runtime;
    let pod = case.pod().await;
    let status = runtime.pod_sandbox_status(&pod.id).await.unwrap();
    assert_eq!(status.id, pod.id);
    assert_eq!(status.state, v1::PodSandboxState::SandboxReady as i32);
    assert_eq!(status.metadata, pod.config.metadata);
    assert_eq!(status.labels, pod.config.labels);
    assert!(status.created_at > 0);
    let address = &status.network.as_ref().expect("a network").ip;
    address.parse::<std::net::IpAddr>().expect("an address");

    let list = async |filter: v1::PodSandboxFilter| {
        let found = runtime.list_pod_sandboxes(Some(filter)).await.unwrap();
        found.into_iter().map(|sandbox| sandbox.id).collect::<Vec<_>>()
    };
    let with_state = |state: v1::PodSandboxState| v1::PodSandboxFilter {
        id: pod.id.clone(),
        state: Some(v1::PodSandboxStateValue { state: state as i32 }),
        ..Default::default()
    };
    let ready = with_state(v1::PodSandboxState::SandboxReady);
    assert_eq!(list(ready.clone()).await, std::slice::from_ref(&pod.id));
    let label_selector = [("no".to_owned(), "such".to_owned())].into();
    assert!(
        list(v1::PodSandboxFilter {
            label_selector,
            ..Default::default()
        })
        .await
        .is_empty()
    );

    for _ in 0..2 {
        runtime.stop_pod_sandbox(&pod.id).await.unwrap();
    }
    assert!(list(ready).await.is_empty());
    assert_eq!(
        list(with_state(v1::PodSandboxState::SandboxNotready)).await,
        std::slice::from_ref(&pod.id)
    );
    for _ in 0..2 {
        runtime.remove_pod_sandbox(&pod.id).await.unwrap();
    }
    assert!(matches!(
        runtime.pod_sandbox_status(&pod.id).await,
        Err(RuntimeError::NotFound(_))
    ));
    // The name is free again for the next attempt.
    case.pod_of(pod.config).await;
}

pub(super) async fn sandbox_stops_its_containers(case: Case) {
    let runtime = &case.runtime;
    let pod = case.pod().await;
    let container = pod.start(pod.config("main", "sleep 1000")).await;
    runtime.stop_pod_sandbox(&pod.id).await.unwrap();
    pod.ended(&container).await;
    assert!(
        pod.create(pod.config("late", "true")).await.is_err(),
        "a container was created in a stopped sandbox"
    );
    runtime.remove_pod_sandbox(&pod.id).await.unwrap();
    assert!(matches!(
        runtime.container_status(&container).await,
        Err(RuntimeError::NotFound(_))
    ));
    // Stopping or removing something that no longer exists succeeds.
    runtime
        .stop_container(&container, std::time::Duration::ZERO)
        .await
        .unwrap();
    runtime.remove_container(&container).await.unwrap();
    runtime.stop_pod_sandbox(&pod.id).await.unwrap();
}

pub(super) async fn host_network(case: Case) {
    let mut config = case.sandbox_config();
    let options = v1::NamespaceOption {
        network: v1::NamespaceMode::Node as i32,
        ..namespaces(v1::NamespaceMode::Container)
    };
    let linux = config.linux.as_mut().unwrap();
    linux.security_context.as_mut().unwrap().namespace_options = Some(options.clone());
    config.hostname = String::new();
    let pod = case.pod_of(config).await;
    let theirs = pod
        .run_script("main", "readlink /proc/self/ns/net", |config| {
            security(config).namespace_options = Some(options)
        })
        .await;
    assert_eq!(theirs, host_namespace("net"));
    let status = case.runtime.pod_sandbox_status(&pod.id).await.unwrap();
    assert_eq!(
        status.network.unwrap_or_default().ip,
        "",
        "a host-network sandbox reports no IP"
    );
}

pub(super) async fn shared_namespaces(case: Case) {
    let pod = case.pod().await;
    let script = "for n in net ipc uts mnt pid; do readlink /proc/self/ns/$n; done; sleep 1000";
    let first = pod.start(pod.config("first", script)).await;
    let second = pod.start(pod.config("second", script)).await;
    for (namespace, shared) in [
        ("net", true),
        ("ipc", true),
        ("uts", true),
        ("mnt", false),
        ("pid", false),
    ] {
        let script = format!("readlink /proc/self/ns/{namespace}");
        let (first, second) = (
            pod.exec_script(&first, &script).await,
            pod.exec_script(&second, &script).await,
        );
        assert_eq!(first == second, shared, "{namespace}");
        assert_ne!(first, host_namespace(namespace));
    }
    // `/dev/shm` is shared within the pod.
    pod.exec_script(&first, "echo hello > /dev/shm/greeting").await;
    assert_eq!(pod.exec_script(&second, "cat /dev/shm/greeting").await, "hello");
}

pub(super) async fn pid_namespaces(case: Case) {
    let own = "readlink /proc/self/ns/pid";
    let with = |mode: v1::NamespaceMode, target: &str| {
        let options = v1::NamespaceOption {
            target_id: target.into(),
            ..namespaces(mode)
        };
        move |config: &mut v1::ContainerConfig| security(config).namespace_options = Some(options)
    };
    let pod = case.pod().await;
    let main = pod.start(pod.config("main", "exec sleep 1000")).await;
    assert_eq!(pod.exec_script(&main, "cat /proc/1/comm").await, "sleep");
    let debugger = pod
        .run_script("debugger", own, with(v1::NamespaceMode::Target, &main))
        .await;
    assert_eq!(debugger, pod.exec_script(&main, own).await);

    let of_pod =
        |mode| move |context: &mut v1::LinuxSandboxSecurityContext| context.namespace_options = Some(namespaces(mode));
    let pod = case.pod_with(of_pod(v1::NamespaceMode::Node)).await;
    let host = pod.run_script("host", own, with(v1::NamespaceMode::Node, "")).await;
    assert_eq!(host, host_namespace("pid"));

    let pod = case.pod_with(of_pod(v1::NamespaceMode::Pod)).await;
    let first = pod.run_script("first", own, with(v1::NamespaceMode::Pod, "")).await;
    let second = pod.run_script("second", own, with(v1::NamespaceMode::Pod, "")).await;
    assert_eq!(first, second);
    assert_ne!(first, host_namespace("pid"));
}

pub(super) async fn hostname_dns_and_sysctls(case: Case) {
    let mut config = case.sandbox_config();
    config.dns_config = Some(v1::DnsConfig {
        servers: vec!["10.96.0.10".into()],
        searches: vec!["conformance.svc.cluster.local".into(), "svc.cluster.local".into()],
        options: vec!["ndots:5".into()],
    });
    let sysctls = [("net.ipv4.ip_unprivileged_port_start".to_owned(), "80".to_owned())];
    config.linux.as_mut().unwrap().sysctls = sysctls.into();
    let hostname = config.hostname.clone();
    let pod = case.pod_of(config).await;
    let main = pod.start(pod.config("main", "sleep 1000")).await;
    assert_eq!(pod.exec_script(&main, "hostname").await, hostname);
    assert_eq!(
        pod.exec_script(&main, "cat /proc/sys/net/ipv4/ip_unprivileged_port_start")
            .await,
        "80"
    );
    let resolver = pod.exec_script(&main, "cat /etc/resolv.conf").await;
    for line in [
        "nameserver 10.96.0.10",
        "search conformance.svc.cluster.local svc.cluster.local",
        "options ndots:5",
    ] {
        assert!(resolver.lines().any(|there| there == line), "{line:?} in {resolver:?}");
    }
}

/// Returns this process's namespace, as `readlink` prints it.
fn host_namespace(kind: &str) -> String {
    std::fs::read_link(format!("/proc/self/ns/{kind}"))
        .unwrap()
        .to_str()
        .unwrap()
        .to_owned()
}
