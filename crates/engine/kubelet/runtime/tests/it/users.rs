//! Tests of pods with user namespaces (`hostUsers: false`).

use std::os::unix::fs::MetadataExt;

use engenho_cri::{Runtime, v1};

use crate::it::setup::{Fixture, Pod, until, words};

/// Host UID of the pod's root user.
const ROOT: u32 = 1_000_000;
/// Size of the pod's ID range.
const USERS: u32 = 65_536;

fn map() -> Vec<v1::IdMapping> {
    vec![v1::IdMapping {
        host_id: ROOT,
        container_id: 0,
        length: USERS,
    }]
}

fn namespaces(pid: v1::NamespaceMode) -> v1::NamespaceOption {
    v1::NamespaceOption {
        pid: pid as i32,
        userns_options: Some(v1::UserNamespace {
            mode: v1::NamespaceMode::Pod as i32,
            uids: map(),
            gids: map(),
        }),
        ..Default::default()
    }
}

/// Starts a pod with a user namespace, or returns `None` if the runtime does not support them on this host.
async fn pod(fixture: &Fixture, name: &str, pid: v1::NamespaceMode) -> Option<Pod> {
    let runtime = fixture.start().await;
    let status = runtime.status().await.expect("a status");
    let can = |handler: &v1::RuntimeHandler| {
        handler
            .features
            .as_ref()
            .is_some_and(|features| features.user_namespaces)
    };
    if !status.runtime_handlers.iter().any(can) {
        println!("skipped: this machine has no user namespaces for pods (`engenho doctor` says why)");
        return None;
    }
    let change = |linux: &mut v1::LinuxPodSandboxConfig| {
        linux.security_context.get_or_insert_default().namespace_options = Some(namespaces(pid));
        linux.sysctls = [
            ("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned()),
            ("kernel.shm_rmid_forced".to_owned(), "1".to_owned()),
        ]
        .into();
    };
    Some(Pod::with(&runtime, name, fixture.dir.path(), change).await)
}

fn container(pod: &Pod, name: &str, script: &str, pid: v1::NamespaceMode) -> v1::ContainerConfig {
    let mut config = pod.container(name, script);
    security(&mut config).namespace_options = Some(namespaces(pid));
    config
}

fn security(config: &mut v1::ContainerConfig) -> &mut v1::LinuxContainerSecurityContext {
    let linux = config.linux.get_or_insert_default();
    linux.security_context.get_or_insert_default()
}

/// Returns the host UID of the process with this command line, waiting for a shell to exec it.
async fn owner(command: &str) -> u32 {
    let process = until("process of the container", async || {
        let mut processes = std::fs::read_dir("/proc").expect("processes").flatten();
        processes.find(|process| {
            let line = std::fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
            line.trim_end_matches('\0').replace('\0', " ") == command
        })
    })
    .await;
    process.metadata().expect("an owner").uid()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_root_is_unprivileged_on_the_host() {
    let own = v1::NamespaceMode::Container;
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let Some(pod) = pod(&fixture, "users", own).await else {
        return;
    };
    let volume = fixture.dir.path().join("volume");
    std::fs::create_dir(&volume).expect("a directory");
    std::fs::write(volume.join("file"), "of root").expect("a file");
    let mut config = container(&pod, "main", "echo started > /dev/stderr; exec sleep 7654", own);
    security(&mut config).readonly_rootfs = true;
    config.mounts = vec![v1::Mount {
        container_path: "/made/for/volume".to_owned(),
        host_path: volume.to_string_lossy().into_owned(),
        uid_mappings: map(),
        gid_mappings: map(),
        ..Default::default()
    }];
    let main = pod.start(config).await;
    assert_eq!(owner("sleep 7654").await, ROOT);
    let script = "id -u; stat -c %u / /bin/busybox /etc/hosts /made/for/volume/file /dev/shm; \
                  cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/kernel/shm_rmid_forced; hostname";
    assert_eq!(
        pod.exec_script(&main, script).await.lines().collect::<Vec<_>>(),
        ["0", "0", "0", "0", "0", "0", "0", "1", "users"]
    );
    // Files that the pod's root writes to a volume belong to host root, so that pods with other ID ranges can read
    // them.
    pod.exec_script(
        &main,
        "cd /made/for/volume && touch new && touch given && chown 7 given",
    )
    .await;
    let uid = |name: &str| std::fs::metadata(volume.join(name)).expect("a file").uid();
    assert_eq!((uid("new"), uid("given")), (0, 7));
    let said = pod.exec_script(
        &main,
        "mount -t tmpfs none /mnt 2>/dev/null || echo refused; touch /x 2>/dev/null || echo fixed",
    );
    assert_eq!(said.await, "refused\nfixed");
    assert_eq!(pod.log("main"), ["started"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_namespace_pod_shares_pids_and_shm() {
    let shared = v1::NamespaceMode::Pod;
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let Some(pod) = pod(&fixture, "shared-users", shared).await else {
        return;
    };
    let mut config = container(
        &pod,
        "main",
        "umask 0; echo here > /dev/shm/note; exec sleep 7655",
        shared,
    );
    security(&mut config).run_as_user = Some(v1::Int64Value { value: 1234 });
    security(&mut config).supplemental_groups = vec![4321];
    security(&mut config).no_new_privs = true;
    security(&mut config).seccomp = Some(v1::SecurityProfile::default());
    let main = pod.start(config).await;
    assert_eq!(owner("sleep 7655").await, ROOT + 1234);
    assert_eq!(
        pod.exec_script(&main, "id -u; id -G; cat /proc/1/comm").await,
        "1234\n0 4321\npause"
    );

    let other = pod.start(container(&pod, "other", "exec sleep 7656", shared)).await;
    assert_eq!(
        pod.exec_script(&other, "cat /dev/shm/note; stat -c %u /dev/shm/note")
            .await,
        "here\n1234"
    );
    let terminal = v1::ExecRequest {
        container_id: other.clone(),
        cmd: words(&["sh", "-c", "test -t 0 && id -u && echo x > /dev/tty"]),
        stdout: true,
        tty: true,
        ..Default::default()
    };
    let session = pod.runtime.exec(terminal).await.expect("a session");
    assert_eq!(session.exit.await.expect("an end"), Ok(0));
    pod.runtime.remove_pod_sandbox(&pod.id).await.expect("removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_namespace_with_host_network_is_rejected() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let config = v1::PodSandboxConfig {
        metadata: Some(v1::PodSandboxMetadata::default()),
        linux: Some(v1::LinuxPodSandboxConfig {
            security_context: Some(v1::LinuxSandboxSecurityContext {
                namespace_options: Some(v1::NamespaceOption {
                    network: v1::NamespaceMode::Node as i32,
                    ..namespaces(v1::NamespaceMode::Container)
                }),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let refused = runtime
        .run_pod_sandbox(config, "")
        .await
        .expect_err("no such pod")
        .to_string();
    assert!(refused.contains("network"), "{refused}");
}
