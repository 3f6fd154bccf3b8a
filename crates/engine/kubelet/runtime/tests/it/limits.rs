//! Tests of containers that flood the host with processes or logs.

use std::path::Path;
use std::time::{Duration, Instant};

use engenho_cri::Runtime;

use crate::it::setup::{Fixture, Pod, until};

/// A fork bomb that lasts. A shell exits when a fork fails, so the usual `f() { f | f & }; f` dies out at the PID limit.
const FORK_BOMB: &str =
    r#"export BOMB='trap "exec sh -c \"\$BOMB\"" EXIT; while :; do sh -c "$BOMB" & done'; eval "$BOMB""#;

/// The kubelet normally sets a pod's PID limit; here the test does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fork_bomb_pod_can_be_stopped() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let parent = format!("{}/forks", fixture.cgroup);
    let root = crate::it::setup::pids_tree();
    let group = format!("{root}{parent}");
    std::fs::create_dir_all(&group).expect("a group");
    // cgroup v2 only.
    let _ = std::fs::write(format!("{group}/../cgroup.subtree_control"), "+pids");
    if std::fs::write(format!("{group}/pids.max"), "64").is_err() {
        println!("skipped: the pids cgroup controller is missing");
        return;
    }
    let runtime = fixture.start().await;
    let pod = Pod::with(&runtime, "forks", fixture.dir.path(), |linux| {
        linux.cgroup_parent.clone_from(&parent)
    })
    .await;
    let bomb = pod.start(pod.container("bomb", FORK_BOMB)).await;
    until("a full group", || async {
        let current = std::fs::read_to_string(format!("{group}/pids.current")).expect("a number");
        (current.trim().parse::<u32>().expect("a number") >= 60).then_some(())
    })
    .await;
    // `cargo xtask bench deadlines` measures how long this takes.
    runtime.stop_container(&bomb, Duration::ZERO).await.expect("an end");
    runtime.remove_pod_sandbox(&pod.id).await.expect("removed");
    // The kernel removes a cgroup only when it has no processes.
    let left = Path::new(&group).join(&bomb);
    assert!(!left.exists(), "{} still exists", left.display());
}

/// A container's output goes through its shim and costs the runtime no CPU.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_flood_bypasses_the_runtime() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "flood", fixture.dir.path()).await;
    let flood = pod
        .start(pod.container("flood", "yes 'a line of a log that nobody wants to read'"))
        .await;
    let log = Path::new(&pod.config.log_directory).join("flood.log");
    let size = || std::fs::metadata(&log).map_or(0, |log| log.len());
    until("10 MB of logs", || async { (size() > 10_000_000).then_some(()) }).await;
    let before = own_cpu();
    let (began, first) = (Instant::now(), size());
    let quiet = pod.start(pod.container("quiet", "exec sleep 1000")).await;
    for _ in 0..10 {
        assert_eq!(pod.exec_script(&quiet, "echo still here").await, "still here");
    }
    let rate = (size() - first) as f64 / began.elapsed().as_secs_f64() / 1e6;
    println!(
        "{rate:.0} MB/s of logs; the runtime used {:?} in {:?}",
        own_cpu() - before,
        began.elapsed()
    );
    runtime.stop_container(&flood, Duration::ZERO).await.expect("an end");
    pod.ended(&flood).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_flood_is_bounded_without_a_kubelet() {
    const BYTES_MAX: u64 = 256 << 10;
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    runtime.limit_logs(BYTES_MAX, 3);
    let pod = Pod::new(&runtime, "bounded", fixture.dir.path()).await;
    let flood = pod.start(pod.container("flood", "seq 50000")).await;
    pod.ended(&flood).await;
    let dir = Path::new(&pod.config.log_directory);
    let files = std::fs::read_dir(dir).expect("a directory").flatten();
    let sizes = Vec::from_iter(files.map(|file| file.metadata().expect("a file").len()));
    assert!(
        sizes.len() == 3 && sizes.iter().all(|size| *size <= BYTES_MAX),
        "{sizes:?}"
    );
    let current = std::fs::read_to_string(dir.join("flood.log")).expect("a log");
    assert!(current.ends_with(" F 50000\n"));
}

fn own_cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("numbers");
    let after_name = stat.rsplit(") ").next().expect("fields");
    let fields: Vec<&str> = after_name.split(' ').collect();
    let ticks = |field: &str| field.parse::<u64>().expect("a number");
    Duration::from_millis(10 * (ticks(fields[11]) + ticks(fields[12])))
}

#[tokio::test]
async fn containers_do_not_inherit_the_soft_process_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Some(fixture) = Fixture::new().await else { return };
    // Root is exempt from the limit, so other tests do not notice.
    let maximum = getrlimit(Resource::Nproc).maximum;
    let current = Some(maximum.unwrap_or(1 << 20) - 1);
    setrlimit(Resource::Nproc, Rlimit { current, maximum }).expect("a lower limit");
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "nproc", fixture.dir.path()).await;
    let main = pod.start(pod.container("main", "sleep 1000")).await;
    let limits = pod.exec_script(&main, "grep 'Max processes' /proc/1/limits").await;
    let limits = Vec::from_iter(limits.split_whitespace());
    assert_eq!(limits[2], limits[3]);
}
