//! Conformance checks of the container lifecycle, mounts, logs, cgroup limits and events.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::StreamExt;

use super::{CHANGE_TIMEOUT, Case, Line, lines, resources, security, until, words};
use crate::{RuntimeError, v1};

pub(super) async fn container_life_cycle(case: Case) {
    let runtime = &case.runtime;
    let pod = case.pod().await;
    let mut config = pod.config("main", "trap 'exit 0' TERM; echo ready; while :; do sleep 0.1; done");
    config.labels = [("role".to_owned(), "test".to_owned())].into();
    config.annotations = [("note".to_owned(), "a b".to_owned())].into();
    let id = pod.create(config.clone()).await.unwrap();

    let created = runtime.container_status(&id).await.unwrap();
    assert_eq!(created.state, v1::ContainerState::ContainerCreated as i32);
    assert_eq!((created.started_at, created.finished_at), (0, 0));
    assert!(created.created_at > 0);
    assert_eq!((&created.metadata, &created.labels), (&config.metadata, &config.labels));
    assert_eq!(created.annotations, config.annotations);
    assert!(!created.image_ref.is_empty());
    let log = Path::new(&pod.config.log_directory).join("main.log");
    assert_eq!(Path::new(&created.log_path), log);

    runtime.start_container(&id).await.unwrap();
    let running = runtime.container_status(&id).await.unwrap();
    assert_eq!(running.state, v1::ContainerState::ContainerRunning as i32);
    assert!(running.started_at >= running.created_at);
    assert_eq!(running.finished_at, 0);

    let find = async |state: v1::ContainerState| {
        let filter = v1::ContainerFilter {
            pod_sandbox_id: pod.id.clone(),
            state: Some(v1::ContainerStateValue { state: state as i32 }),
            label_selector: config.labels.clone(),
            ..Default::default()
        };
        runtime.list_containers(Some(filter)).await.unwrap()
    };
    let found = find(v1::ContainerState::ContainerRunning).await;
    assert_eq!(found.len(), 1);
    assert_eq!((&found[0].id, &found[0].pod_sandbox_id), (&id, &pod.id));
    assert_eq!(found[0].image_ref, running.image_ref);

    until("the signal handler to be installed", || async { lines(&log).pop() }).await;
    for _ in 0..2 {
        runtime.stop_container(&id, CHANGE_TIMEOUT).await.unwrap();
    }
    let exited = pod.ended(&id).await;
    assert_eq!((exited.exit_code, exited.reason.as_str()), (0, "Completed"));
    assert!(exited.finished_at >= exited.started_at && exited.started_at == running.started_at);
    assert!(find(v1::ContainerState::ContainerRunning).await.is_empty());
    assert_eq!(find(v1::ContainerState::ContainerExited).await.len(), 1);
    assert!(runtime.start_container(&id).await.is_err(), "a container runs once");
    for _ in 0..2 {
        runtime.remove_container(&id).await.unwrap();
    }
    assert!(matches!(
        runtime.container_status(&id).await,
        Err(RuntimeError::NotFound(_))
    ));

    // The next attempt has a distinct name, and is removed while still running.
    config.metadata.as_mut().unwrap().attempt = 1;
    let again = pod.start(config).await;
    runtime.remove_container(&again).await.unwrap();
    assert!(matches!(
        runtime.container_status(&again).await,
        Err(RuntimeError::NotFound(_))
    ));
}

pub(super) async fn exit_codes(case: Case) {
    let pod = case.pod().await;
    let endings = [
        ("good", "true", 0, "Completed"),
        ("bad", "exit 7", 7, "Error"),
        ("killed", "sh -c 'kill -9 $$'; exit $?", 137, "Error"),
    ];
    for (name, script, code, reason) in endings {
        let id = pod.start(pod.config(name, script)).await;
        let status = pod.ended(&id).await;
        assert_eq!((status.exit_code, status.reason.as_str()), (code, reason), "{name}");
    }
}

pub(super) async fn stop_with_grace(case: Case) {
    let pod = case.pod().await;
    let deaf = pod
        .start(pod.config("deaf", "trap '' TERM; while :; do sleep 1; done"))
        .await;
    let begin = Instant::now();
    case.runtime
        .stop_container(&deaf, Duration::from_secs(2))
        .await
        .unwrap();
    assert!(
        begin.elapsed() >= Duration::from_secs(2),
        "killed before the grace period ended"
    );
    assert_eq!(pod.ended(&deaf).await.exit_code, 137);

    let deaf = pod
        .start(pod.config("at-once", "trap '' TERM; while :; do sleep 1; done"))
        .await;
    case.runtime.stop_container(&deaf, Duration::ZERO).await.unwrap();
    assert_eq!(pod.ended(&deaf).await.exit_code, 137);

    // A runtime that replaced zero with a default grace period would let this container exit with code 0.
    let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.1; done";
    let graceful = pod.start(pod.config("graceful", script)).await;
    let log = Path::new(&pod.config.log_directory).join("graceful.log");
    until("the signal handler to be installed", || async { lines(&log).pop() }).await;
    case.runtime.stop_container(&graceful, Duration::ZERO).await.unwrap();
    assert_eq!(pod.ended(&graceful).await.exit_code, 137, "not killed at once");
}

pub(super) async fn missing_command(case: Case) {
    let pod = case.pod().await;
    let mut config = pod.config("main", "");
    config.command = words(&["/no/such/program"]);
    let id = pod.create(config).await.unwrap();
    let error = case.runtime.start_container(&id).await.unwrap_err();
    assert!(error.to_string().contains("/no/such/program"), "{error}");
    let status = pod.ended(&id).await;
    assert_ne!(status.exit_code, 0);
    assert!(status.message.contains("/no/such/program"), "{:?}", status.message);
}

pub(super) async fn environment(case: Case) {
    let pod = case.pod().await;
    let output_text = pod.run_script("main", "pwd; echo \"$GREETING\"; echo $#", |config| {
        config.args = words(&["zero", "one", "two"]);
        config.working_dir = "/tmp".into();
        config.envs = vec![v1::KeyValue {
            key: "GREETING".into(),
            value: "hello  world".into(),
        }];
    });
    assert_eq!(output_text.await, "/tmp\nhello  world\n2");
    // Without a command, the image's entrypoint runs with the given arguments.
    let output_text = pod.run_script("image", "", |config| {
        config.command = vec![];
        config.args = words(&["echo", "from", "args"]);
    });
    assert_eq!(output_text.await, "from args");
}

pub(super) async fn mounts(case: Case) {
    let (writable, readonly) = (case.scratch("writable"), case.scratch("readonly"));
    std::fs::write(readonly.join("file"), "from the host").unwrap();
    let mount = |container: &str, host: &Path, readonly| v1::Mount {
        container_path: container.into(),
        host_path: host.to_str().unwrap().into(),
        readonly,
        ..Default::default()
    };
    let pod = case.pod().await;
    let script = "cat /ro/file; echo; cat /deep/in/file; echo; echo back > /rw/file; \
                  touch /ro/new 2>/dev/null || echo refused";
    let output_text = pod.run_script("main", script, |config| {
        config.mounts = vec![
            mount("/rw", &writable, false),
            mount("/ro", &readonly, true),
            mount("/deep/in/file", &readonly.join("file"), false),
        ];
    });
    let output_text = output_text.await;
    assert!(
        output_text == "from the host\nfrom the host\nrefused",
        "{output_text:?}"
    );
    assert_eq!(std::fs::read_to_string(writable.join("file")).unwrap(), "back\n");
}

pub(super) async fn mount_propagation(case: Case) {
    let host = case.scratch("shared");
    let shared = SharedMount::new(&host);
    let pod = case.privileged_pod().await;
    let mut config = pod.config("main", "sleep 1000");
    security(&mut config).privileged = true;
    let paths = [
        ("/private", v1::MountPropagation::PropagationPrivate),
        ("/slave", v1::MountPropagation::PropagationHostToContainer),
        ("/shared", v1::MountPropagation::PropagationBidirectional),
    ];
    config.mounts = paths
        .iter()
        .map(|(path, propagation)| v1::Mount {
            container_path: (*path).into(),
            host_path: host.to_str().unwrap().into(),
            propagation: *propagation as i32,
            ..Default::default()
        })
        .collect();
    let main = pod.start(config).await;

    shared.mount("from-host");
    for (path, seen) in [("/private", "no"), ("/slave", "yes"), ("/shared", "yes")] {
        let script = format!("grep -q ' {path}/from-host ' /proc/self/mounts && echo yes || echo no");
        assert_eq!(pod.exec_script(&main, &script).await, seen, "{path}");
    }
    pod.exec_script(
        &main,
        "mkdir /shared/from-pod && mount -t tmpfs none /shared/from-pod && touch /shared/from-pod/x",
    )
    .await;
    assert!(
        host.join("from-pod/x").exists(),
        "the host does not see the mount of the container"
    );
    pod.exec_script(&main, "umount /shared/from-pod").await;
}

/// A host directory with shared mount propagation.
struct SharedMount(std::path::PathBuf);

impl SharedMount {
    fn new(path: &Path) -> Self {
        let path = path.to_str().unwrap();
        command("mount", &["--bind", path, path]);
        let mount = Self(path.into());
        command("mount", &["--make-shared", path]);
        mount
    }

    fn mount(&self, name: &str) {
        let path = self.0.join(name);
        std::fs::create_dir(&path).unwrap();
        command("mount", &["-t", "tmpfs", "none", path.to_str().unwrap()]);
    }
}

impl Drop for SharedMount {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["-R", "-l"]).arg(&self.0).status();
    }
}

fn command(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

pub(super) async fn logs(case: Case) {
    let pod = case.pod().await;
    let log = Path::new(&pod.config.log_directory).join("main.log");
    let script = "echo one; sleep 0.5; echo two >&2; sleep 0.5; printf '%020000d\\n' 7; echo; printf unfinished";
    pod.run_script("main", script, |_| {}).await;
    let lines = until("the last line", || async {
        let lines = lines(&log);
        lines
            .last()
            .is_some_and(|line| line.text == "unfinished")
            .then_some(lines)
    });
    let lines = lines.await;
    let line = |stream: &str, tag: &str, text: &str| Line {
        stream: stream.into(),
        tag: tag.into(),
        text: text.into(),
    };
    assert_eq!(lines[..2], [line("stdout", "F", "one"), line("stderr", "F", "two")]);
    let end = lines.len() - 2;
    assert_eq!(
        lines[end..],
        [line("stdout", "F", ""), line("stdout", "P", "unfinished")]
    );
    // A long line is split into partial lines.
    let long = &lines[2..end];
    assert!(
        long.len() > 1
            && long
                .iter()
                .enumerate()
                .all(|(at, line)| (line.tag == "F") == (at + 1 == long.len()))
    );
    let text: String = long.iter().map(|line| line.text.as_str()).collect();
    assert_eq!(text, format!("{:020000}", 7));
}

pub(super) async fn reopened_log(case: Case) {
    let pod = case.pod().await;
    let directory = Path::new(&pod.config.log_directory);
    let (log, old) = (directory.join("main.log"), directory.join("main.log.1"));
    let script = "i=0; while :; do i=$((i+1)); echo $i; sleep 0.05; done";
    let main = pod.start(pod.config("main", script)).await;
    until("a first line", || async { (!lines(&log).is_empty()).then_some(()) }).await;
    std::fs::rename(&log, &old).unwrap();
    case.runtime.reopen_container_log(&main).await.unwrap();
    until("lines in the new file", || async {
        (lines(&log).len() > 2).then_some(())
    })
    .await;
    case.runtime.stop_container(&main, Duration::ZERO).await.unwrap();
    let numbers: Vec<_> = lines(&old)
        .into_iter()
        .chain(lines(&log))
        .map(|line| line.text)
        .collect();
    let expected: Vec<_> = (1..=numbers.len()).map(|number| number.to_string()).collect();
    assert_eq!(numbers, expected, "no line is lost or duplicated");
}

/// Reads a container's limit from its cgroup v1 or v2 file.
async fn limit(pod: &super::Pod, container: &str, v1: &str, v2: &str) -> String {
    pod.exec_script(
        container,
        &format!("cd /sys/fs/cgroup; cat {v1} 2>/dev/null || cat {v2}"),
    )
    .await
}

const MEBIBYTE: i64 = 1024 * 1024;

pub(super) async fn limits(case: Case) {
    let pod = case.pod().await;
    let mut config = pod.config("main", "cat /proc/self/oom_score_adj; sleep 1000");
    *resources(&mut config) = v1::LinuxContainerResources {
        cpu_period: 100_000,
        cpu_quota: 50_000,
        cpu_shares: 512,
        memory_limit_in_bytes: 64 * MEBIBYTE,
        oom_score_adj: 900,
        ..Default::default()
    };
    let main = pod.start(config).await;
    let memory = limit(&pod, &main, "memory/memory.limit_in_bytes", "memory.max").await;
    assert_eq!(memory, (64 * MEBIBYTE).to_string());
    let quota = limit(&pod, &main, "cpu/cpu.cfs_quota_us", "cpu.max").await;
    assert!(["50000", "50000 100000"].contains(&quota.as_str()), "{quota:?}");
    assert_eq!(pod.exec_script(&main, "cat /proc/1/oom_score_adj").await, "900");
}

pub(super) async fn limits_change(case: Case) {
    let pod = case.pod().await;
    let mut config = pod.config("main", "sleep 1000");
    *resources(&mut config) = v1::LinuxContainerResources {
        cpu_period: 100_000,
        cpu_quota: 50_000,
        memory_limit_in_bytes: 64 * MEBIBYTE,
        ..Default::default()
    };
    let main = pod.start(config).await;
    let more = v1::LinuxContainerResources {
        cpu_period: 100_000,
        cpu_quota: 70_000,
        memory_limit_in_bytes: 96 * MEBIBYTE,
        ..Default::default()
    };
    case.runtime.update_container_resources(&main, more).await.unwrap();
    let memory = limit(&pod, &main, "memory/memory.limit_in_bytes", "memory.max").await;
    assert_eq!(memory, (96 * MEBIBYTE).to_string());
    let quota = limit(&pod, &main, "cpu/cpu.cfs_quota_us", "cpu.max").await;
    assert!(["70000", "70000 100000"].contains(&quota.as_str()), "{quota:?}");
    let status = case.runtime.container_status(&main).await.unwrap();
    if let Some(told) = status.resources.and_then(|resources| resources.linux) {
        assert_eq!((told.cpu_quota, told.memory_limit_in_bytes), (70_000, 96 * MEBIBYTE));
    }
}

pub(super) async fn out_of_memory(case: Case) {
    let pod = case.pod().await;
    // `tail` buffers one endless line until it runs out of memory.
    let mut config = pod.config("main", "exec tail -n 1 /dev/zero");
    *resources(&mut config) = v1::LinuxContainerResources {
        memory_limit_in_bytes: 32 * MEBIBYTE,
        ..Default::default()
    };
    let main = pod.start(config).await;
    assert_eq!(pod.ended(&main).await.exit_code, 137);
    // The OOM event may arrive shortly after the exit.
    until("OOMKilled as the reason", || async {
        (case.runtime.container_status(&main).await.unwrap().reason == "OOMKilled").then_some(())
    })
    .await;
}

pub(super) async fn stats(case: Case) {
    let pod = case.pod().await;
    let main = pod.start(pod.config("main", "while :; do :; done")).await;
    let filter = v1::ContainerStatsFilter {
        pod_sandbox_id: pod.id.clone(),
        ..Default::default()
    };
    let stats = until("container stats", || async {
        let found = case.runtime.container_stats(Some(filter.clone())).await.unwrap();
        let [stats] = &found[..] else {
            panic!("expected one container, found {}", found.len())
        };
        let value = |value: Option<v1::UInt64Value>| value.map_or(0, |value| value.value);
        let cpu = value(stats.cpu.as_ref()?.usage_core_nano_seconds);
        let memory = value(stats.memory.as_ref()?.working_set_bytes);
        (cpu > 0 && memory > 0).then(|| stats.clone())
    });
    let stats = stats.await;
    assert_eq!(stats.attributes.unwrap().id, main);
    assert!(stats.cpu.unwrap().timestamp > 0);

    let filter = v1::PodSandboxStatsFilter {
        id: pod.id.clone(),
        ..Default::default()
    };
    match case.runtime.pod_sandbox_stats(Some(filter)).await {
        Err(RuntimeError::Unimplemented(_)) => println!("stats: the runtime does not implement sandbox stats"),
        stats => {
            let stats = stats.unwrap();
            assert_eq!(stats.len(), 1);
            assert_eq!(stats[0].attributes.as_ref().unwrap().id, pod.id);
            let network = stats[0]
                .linux
                .as_ref()
                .unwrap()
                .network
                .as_ref()
                .expect("network stats");
            assert!(network.default_interface.is_some());
        }
    }
}

pub(super) async fn events(case: Case) {
    let Some(mut events) = case.runtime.events().await.unwrap() else {
        println!("events: the runtime has no event stream");
        return;
    };
    let pod = case.pod().await;
    let main = pod.start(pod.config("main", "true")).await;
    pod.ended(&main).await;
    case.runtime.remove_container(&main).await.unwrap();
    let mut seen = Vec::new();
    while seen.last() != Some(&v1::ContainerEventType::ContainerDeletedEvent) {
        let event = tokio::time::timeout(CHANGE_TIMEOUT, events.next())
            .await
            .expect("an event")
            .unwrap()
            .unwrap();
        if event.container_id == main {
            seen.push(event.container_event_type());
        }
    }
    let expected = [
        v1::ContainerEventType::ContainerCreatedEvent,
        v1::ContainerEventType::ContainerStartedEvent,
        v1::ContainerEventType::ContainerStoppedEvent,
        v1::ContainerEventType::ContainerDeletedEvent,
    ];
    assert_eq!(seen, expected);
}

pub(super) async fn kubelet_restart(case: Case) {
    let pod = case.pod().await;
    let script = "i=0; while [ ! -e /tmp/end ]; do i=$((i+1)); echo $i; sleep 0.05; done; exit 5";
    let main = pod.start(pod.config("main", script)).await;
    let short = pod.start(pod.config("short", "sleep 1; exit 3")).await;
    let before = case.runtime.container_status(&main).await.unwrap();

    let again = (case.setup.reconnect)().await;
    let after = again.container_status(&main).await.unwrap();
    assert_eq!(after, before, "nothing has changed");
    assert_eq!(
        again.pod_sandbox_status(&pod.id).await.unwrap().state,
        v1::PodSandboxState::SandboxReady as i32
    );
    let exited = until("the container to exit", || async {
        again
            .container_status(&short)
            .await
            .ok()
            .filter(|status| status.finished_at > 0)
    });
    assert_eq!(exited.await.exit_code, 3, "the exit code survives a kubelet restart");

    let command = words(&["touch", "/tmp/end"]);
    // The container may end before this command does, and the kernel then kills the command.
    let touched = again.exec_sync(&main, command, CHANGE_TIMEOUT).await.unwrap();
    assert!(matches!(touched.exit_code, 0 | 137), "{touched:?}");
    let exited = until("the container to exit", || async {
        again
            .container_status(&main)
            .await
            .ok()
            .filter(|status| status.finished_at > 0)
    });
    assert_eq!(exited.await.exit_code, 5);
    let log = Path::new(&pod.config.log_directory).join("main.log");
    let numbers: Vec<_> = lines(&log).into_iter().map(|line| line.text).collect();
    let expected: Vec<_> = (1..=numbers.len()).map(|number| number.to_string()).collect();
    assert_eq!(numbers, expected, "no line is lost or duplicated");
}
