//! Tests of recovery after a crash, and of reset.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use engenho_cri::{Runtime, v1};

use crate::it::setup::{Dir, Fixture, Pod, TIMEOUT, is_possible, until, words};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_shim_stops_its_pod() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "killed", fixture.dir.path()).await;
    let main = pod.start(pod.container("main", "sleep 1000")).await;
    let shims = std::fs::read_dir("/proc")
        .expect("processes")
        .flatten()
        .filter(|entry| {
            let command = std::fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
            command.contains("shim") && command.contains(&pod.id[..10])
        });
    let shims: Vec<_> = shims
        .map(|entry| entry.file_name().into_string().expect("a number"))
        .collect();
    assert_eq!(shims.len(), 1, "{shims:?}");
    assert!(
        Command::new("kill")
            .args(["-9", &shims[0]])
            .status()
            .expect("kill")
            .success()
    );

    let status = pod.ended(&main).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (255, "Unknown"));
    let sandbox = runtime.pod_sandbox_status(&pod.id).await.expect("a status");
    assert_eq!(sandbox.state(), v1::PodSandboxState::SandboxNotready);
    runtime.remove_pod_sandbox(&pod.id).await.expect("removed");
    until("the container's process to exit", || async {
        let groups = std::fs::read_dir(format!("{}{}/pods", crate::it::setup::pids_tree(), fixture.cgroup));
        let left = groups
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| entry.path().is_dir())
            .count();
        (left == 0).then_some(())
    })
    .await;
}

/// Environment variable that passes the child process its directory and cgroup.
const FIXTURE_ENV: &str = "ENGENHO_TEST_PLACE";

/// The child process that `pods_outlive_a_killed_runtime` kills.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by the test that kills it"]
async fn runs_until_killed() {
    let place = std::env::var(FIXTURE_ENV).expect("a place");
    let (dir, cgroup) = place.split_once(' ').expect("a directory and a group");
    let fixture = Fixture::at(Dir::lent(Path::new(dir)), cgroup.to_owned());
    fixture.add_busybox().await;
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "orphan", fixture.dir.path()).await;
    let script = "i=0; while [ ! -e /end ]; do i=$((i+1)); echo $i; sleep 0.02; done; exit 9";
    let main = pod.start(pod.container("main", script)).await;
    let short = pod.start(pod.container("short", "sleep 0.5; exit 3")).await;
    let new = fixture.dir.path().join("ids.new");
    std::fs::write(&new, [&*pod.id, &main, &short].join(" ")).expect("a file");
    std::fs::rename(new, fixture.dir.path().join("ids")).expect("a file");
    std::future::pending::<()>().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_outlive_a_killed_runtime() {
    if !is_possible() {
        return;
    }
    let (dir, cgroup) = (
        tempfile::tempdir().expect("a directory"),
        format!("/engenho-test-{}-killed", std::process::id()),
    );
    let mut process = Command::new(std::env::current_exe().expect("a path"))
        .args(["--exact", "it::restart::runs_until_killed", "--ignored"])
        .env(FIXTURE_ENV, format!("{} {cgroup}", dir.path().display()))
        .stdout(Stdio::null())
        .spawn()
        .expect("a process");
    let ids = until("pod of another process", || async {
        std::fs::read_to_string(dir.path().join("ids")).ok()
    })
    .await;
    process.kill().expect("a kill");
    process.wait().expect("an end");
    let [id, main, short] = ids.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{ids:?}")
    };

    let fixture = Fixture::at(dir.into(), cgroup);
    let began = Instant::now();
    let pod = Pod {
        runtime: fixture.start().await,
        id: id.to_owned(),
        config: v1::PodSandboxConfig {
            log_directory: fixture.dir.path().join("orphan").to_string_lossy().into_owned(),
            ..Default::default()
        },
    };
    assert_eq!(pod.exec_script(main, "echo here").await, "here");
    println!("the pod answers {:?} after the start of the runtime", began.elapsed());
    let sandbox = pod.runtime.pod_sandbox_status(&pod.id).await.expect("a status");
    assert_eq!(sandbox.state(), v1::PodSandboxState::SandboxReady);
    assert_eq!(pod.ended(short).await.exit_code, 3);
    // The container may end before this command does, and the kernel then kills the command.
    let touch = words(&["/bin/sh", "-c", "touch /end"]);
    let touched = pod.runtime.exec_sync(main, touch, TIMEOUT).await.expect("an answer");
    assert!(matches!(touched.exit_code, 0 | 137), "{touched:?}");
    assert_eq!(pod.ended(main).await.exit_code, 9);
    let numbers = pod.log("main");
    let expected: Vec<String> = (1..=numbers.len()).map(|number| number.to_string()).collect();
    assert_eq!(numbers, expected, "no line is lost or duplicated");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_removes_only_incomplete_state() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let options = fixture.options();
    let runtime = engenho_runtime::Embedded::start(options.clone())
        .await
        .expect("a runtime");
    let pod = Pod::new(&runtime, "stays", fixture.dir.path()).await;
    let main = pod
        .start(pod.container("main", "while :; do echo x; sleep 0.05; done"))
        .await;
    let made = pod.create(pod.container("made", "echo made; exit 6")).await;
    options.stop.cancel();
    runtime.stopped().await;

    // Simulate a host crash during the creation of a sandbox and a container.
    let (kept, run) = (fixture.dir.path().join("kept"), fixture.dir.path().join("run"));
    let id = "ab".repeat(32);
    for dir in [
        kept.join("sandboxes"),
        kept.join("containers"),
        run.join("sandboxes"),
        run.join("containers"),
    ] {
        std::fs::create_dir_all(dir.join(&id)).expect("a directory");
    }
    let mount = run.join("containers").join(&id).join("rootfs");
    std::fs::create_dir(&mount).expect("a directory");
    assert!(
        Command::new("mount")
            .args(["-t", "tmpfs", "none"])
            .arg(&mount)
            .status()
            .expect("mount")
            .success()
    );

    let mut options = fixture.options();
    options.stop = Default::default();
    let runtime = engenho_runtime::Embedded::start(options).await.expect("a runtime");
    for dir in ["kept/sandboxes", "kept/containers", "run/sandboxes", "run/containers"] {
        assert!(!fixture.dir.path().join(dir).join(&id).exists(), "{dir}");
    }
    let pod = Pod {
        runtime: runtime.clone(),
        ..pod
    };
    let lines = pod.log("main").len();
    until("more of the log", || async {
        (pod.log("main").len() > lines).then_some(())
    })
    .await;
    assert_eq!(pod.exec_script(&main, "echo here").await, "here");
    runtime.start_container(&made).await.expect("a start after the restart");
    assert_eq!(pod.ended(&made).await.exit_code, 6);
    runtime.stop_container(&main, Duration::ZERO).await.expect("an end");
    assert_eq!(pod.ended(&main).await.exit_code, 137);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_removes_all_state() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let options = fixture.options();
    let runtime = engenho_runtime::Embedded::start(options.clone())
        .await
        .expect("a runtime");
    let pod = Pod::new(&runtime, "reset", fixture.dir.path()).await;
    pod.start(pod.container("main", "sleep 4321")).await;
    options.stop.cancel();
    runtime.stopped().await;

    let (kept, run) = (fixture.dir.path().join("kept"), fixture.dir.path().join("run"));
    engenho_runtime::reset(&kept, &run, &fixture.cgroup).expect("a reset");
    assert!(!run.exists());
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
    assert!(!mounts.contains(&*fixture.dir.path().to_string_lossy()), "{mounts}");
    assert!(!Path::new(&format!("{}{}", crate::it::setup::pids_tree(), fixture.cgroup)).exists());
    engenho_runtime::reset(&kept, &run, &fixture.cgroup).expect("nothing to do");
}
