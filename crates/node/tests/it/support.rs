//! Shared test helpers: the binary, deadlines, concurrency limits and ConfigMap fixtures.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_admin::api::GetDiagnostics;
pub(crate) use engenho_harness::until_node_is_ready;
use engenho_harness::{ApiClient, Audit, LoadOptions, LoadRecord, audit, eventually};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Returns the binary under test: `ENGENHO_TEST_BINARY` if set, else the one from this build.
pub(crate) fn binary() -> &'static Path {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| {
        std::env::var_os("ENGENHO_TEST_BINARY").map_or_else(|| env!("CARGO_BIN_EXE_engenho").into(), PathBuf::from)
    });
    &BINARY
}

/// Runs `engenho config set` with these `KEY=VALUE` settings, which waits until the members have applied them.
pub(crate) async fn set_config(member: &engenho_harness::MemberProcess, settings: &[&str]) -> anyhow::Result<()> {
    let args = [&["config", "set"], settings].concat();
    member.cli(&args).await?.ok().map(drop)
}

/// Runs a command with `-o json`, which must succeed.
pub(crate) async fn cli_json(member: &engenho_harness::MemberProcess, args: &[&str]) -> anyhow::Result<Value> {
    let printed = member.cli(&[args, &["-o", "json"]].concat()).await?.ok()?;
    Ok(serde_json::from_str(&printed)?)
}

/// Maximum time from start to ready, for a debug build with seven other members starting concurrently.
pub(crate) const READY: Duration = Duration::from_secs(60);

/// Maximum time until writes resume after the leader dies. `cargo xtask bench` checks the 2 s target on a release
/// build; this bound only catches a broken failover.
pub(crate) const RESUME: Duration = Duration::from_secs(10);

/// Maximum time for a cluster to reach its formation.
pub(crate) const SETTLED: Duration = Duration::from_secs(90);

/// Deadline against a hang, for something that takes a moment on an idle machine.
pub(crate) const HANG: Duration = Duration::from_secs(60);

/// Maximum number of concurrent tests. They mostly wait, but their members miss heartbeats on a saturated machine.
const SLOTS: u32 = 4;
static FREE: Semaphore = Semaphore::const_new(SLOTS as usize);

/// Runs a test concurrently with others.
pub(crate) fn side_by_side(test: impl AsyncFnOnce() -> anyhow::Result<()>) {
    run_in(1, test);
}

/// Runs a test with a large cluster, concurrently with at most one other test.
pub(crate) fn large(test: impl AsyncFnOnce() -> anyhow::Result<()>) {
    run_in(SLOTS - 1, test);
}

/// Runs a test by itself, for loads that must not time out.
pub(crate) fn alone(test: impl AsyncFnOnce() -> anyhow::Result<()>) {
    run_in(SLOTS, test);
}

/// Blocks until a slot is free, for a test that has its own runtime.
pub(crate) fn slot() -> SemaphorePermit<'static> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(FREE.acquire()).unwrap()
}

fn run_in(slots: u32, test: impl AsyncFnOnce() -> anyhow::Result<()>) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _slots = runtime.block_on(FREE.acquire_many(slots)).unwrap();
    if let Err(error) = runtime.block_on(test()) {
        panic!("{error:#}");
    }
}

/// Returns the options for a load of 20 writes per second.
pub(crate) fn gentle(namespace: &str, first_id: u64) -> LoadOptions {
    LoadOptions {
        namespace: namespace.into(),
        interval: Duration::from_millis(50),
        deadline: Duration::from_secs(15),
        first_id,
    }
}

/// Reads all writes back. Fails if one was lost or duplicated, or if none was acknowledged.
pub(crate) async fn require_all(client: &ApiClient, namespace: &str, record: &LoadRecord) -> anyhow::Result<Audit> {
    let audit = audit(client, namespace, record).await?;
    audit.require_clean()?;
    ensure!(
        audit.acknowledged > 0,
        "no write was acknowledged: {:?}",
        record.unclear()
    );
    Ok(audit)
}

/// Returns a ConfigMap manifest.
pub(crate) fn config_map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"value": value}})
}

/// Returns the API path of a ConfigMap in the default namespace, or of the collection if `name` is empty.
pub(crate) fn config_maps(name: &str) -> String {
    match name {
        "" => "/api/v1/namespaces/default/configmaps".into(),
        name => format!("/api/v1/namespaces/default/configmaps/{name}"),
    }
}

/// Creates a new ConfigMap, retrying for up to 20 s. A 409 counts as success, because an earlier attempt may have been
/// applied.
pub(crate) async fn create(client: &ApiClient, name: &str) -> anyhow::Result<()> {
    eventually("a write is answered", Duration::from_secs(20), async || {
        let reply = client.post(&config_maps(""), &config_map(name, name)).await?;
        ensure!(
            matches!(reply.status, 201 | 409),
            "status {}: {}",
            reply.status,
            reply.text()
        );
        Ok(())
    })
    .await
}

/// Returns `data.value` of a ConfigMap.
pub(crate) async fn value(client: &ApiClient, name: &str) -> anyhow::Result<String> {
    let object = client.get(&config_maps(name)).await?.want(200)?.json()?;
    object["data"]["value"]
        .as_str()
        .map(str::to_owned)
        .context("no data.value")
}

/// Replaces a file atomically, so that a member that reloads it never sees it empty.
pub(crate) fn replace_file(path: &Path, content: &str) -> std::io::Result<()> {
    foundation::file::replace_volatile(path, content, 0o644)
}

/// Mounts a small tmpfs, which is removed together with the test host.
pub(crate) fn little_disk(at: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(at)?;
    let mounted = std::process::Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=700m", "tmpfs"])
        .arg(at)
        .status()?;
    anyhow::ensure!(mounted.success(), "a small disk cannot be mounted at {}", at.display());
    Ok(())
}

/// Fails if the member has logged at the level ERROR, on which operators alert.
pub(crate) fn require_no_errors(member: &engenho_harness::MemberProcess) -> anyhow::Result<()> {
    let log = std::fs::read_to_string(member.log())?;
    match log.lines().find(|line| line.contains(" ERROR ")) {
        Some(line) => anyhow::bail!("{} logged an error: {line}", member.name),
        None => Ok(()),
    }
}

/// Fails unless the member's metric `engenho_alarms` has `count` alarms of this kind.
pub(crate) async fn require_alarm_metric(
    member: &engenho_harness::MemberProcess,
    kind: &str,
    count: usize,
) -> anyhow::Result<()> {
    let metrics = engenho_admin::Client::new(member.data_dir())
        .call(&GetDiagnostics)
        .await?
        .metrics;
    let series = Vec::from_iter(metrics.lines().filter(|line| line.starts_with("engenho_alarms")));
    let wanted = format!("engenho_alarms{{kind=\"{kind}\"}} {count}");
    ensure!(series.contains(&wanted.as_str()), "no {wanted} in {series:?}");
    Ok(())
}
