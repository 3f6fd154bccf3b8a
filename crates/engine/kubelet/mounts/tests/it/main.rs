//! Tests of volumes on the real kernel, with a fake API server and CSI driver. Each test has its own mount namespace.

#![allow(clippy::disallowed_methods)]

mod api;
mod certificates;
mod csi;
mod dirs;
mod files;
mod iscsi;
mod local_path;
mod removal;
mod shares;
mod trust_bundles;

use std::collections::BTreeSet;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use engenho_apimachinery::quantity::Quantity;
use engenho_features::KubernetesVersion;
use engenho_mounts::{VolumeEvent, Volumes, VolumesSetup};
use foundation::Wait;
use foundation::finding::Finding;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::it::api::FakeApi;

const INSIDE: &str = "ENGENHO_MOUNTS_TEST_INSIDE";
/// The first directory of `PATH`. A test can put mock programs there once it has its own `/dev`.
const MOCKS: &str = "/dev/mocks";
const LIMIT: Duration = Duration::from_secs(30);

/// Runs a test in a child process with a private mount namespace.
fn isolated(test: impl Future<Output = ()>) {
    if std::env::var_os(INSIDE).is_some() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            tokio::time::timeout(4 * LIMIT, test)
                .await
                .expect("the test ends in time")
        });
        return;
    }
    let unshare = |command: &Path, arguments: &[&str]| {
        let mut unshare = Command::new("unshare");
        unshare
            .args(["--mount", "--propagation", "private", "--"])
            .arg(command)
            .args(arguments)
            .env(INSIDE, "1")
            .env("PATH", format!("{MOCKS}:{}", std::env::var("PATH").unwrap_or_default()));
        unshare.output()
    };
    if !unshare(Path::new("true"), &[]).is_ok_and(|output| output.status.success()) {
        println!("skipped: a mount namespace of its own needs root");
        return;
    }
    let name = std::thread::current()
        .name()
        .expect("a test's thread has its name")
        .to_owned();
    let itself = std::env::current_exe().unwrap();
    let output = unshare(&itself, &["--exact", &name, "--nocapture", "--test-threads=1"]).unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

/// Test fixture: a volume manager, a fake API server and a temporary directory.
struct Fixture {
    api: FakeApi,
    kubernetes: KubernetesVersion,
    dir: TempDir,
    volumes: Volumes,
    events: mpsc::Receiver<VolumeEvent>,
    warnings: watch::Receiver<Vec<String>>,
    stop: CancellationToken,
    running: JoinHandle<()>,
}

impl Fixture {
    fn new() -> Self {
        Self::with_version(KubernetesVersion::V1_37)
    }

    fn with_version(kubernetes: KubernetesVersion) -> Self {
        let api = FakeApi::default();
        api.put(
            "/api/v1/nodes/n1",
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"uid": "node"}}),
        );
        Self::at(api, kubernetes, tempfile::tempdir().unwrap())
    }

    fn at(api: FakeApi, kubernetes: KubernetesVersion, dir: TempDir) -> Self {
        let (send, events) = mpsc::channel(64);
        let allocatable = [("memory".to_owned(), Quantity::parse("64Mi").unwrap())].into();
        let setup = VolumesSetup::new(
            dir.path().join("agent"),
            api.client(),
            kubernetes,
            "n1".into(),
            allocatable,
            send,
        );
        let volumes = Volumes::new(setup).unwrap();
        let stop = CancellationToken::new();
        let (running, ended, client) = (volumes.clone(), stop.clone(), api.client());
        let agent = dir.path().join("agent");
        let (roots, (warn, warnings)) = (vec![dir.path().join("volumes")], watch::channel(Vec::new()));
        let running = tokio::spawn(async move {
            let report = Box::new(move |found: Vec<Finding>| {
                warn.send_replace(Vec::from_iter(found.iter().map(Finding::to_string)));
            });
            let reclaiming = engenho_mounts::run_reclaimer(&agent, roots, client, report, ended.clone());
            let ((), reclaimed) = tokio::join!(running.run(&[], ended.clone()), reclaiming);
            reclaimed.unwrap();
        });
        Self {
            api,
            kubernetes,
            dir,
            volumes,
            events,
            warnings,
            stop,
            running,
        }
    }

    /// Simulates a kubelet restart.
    async fn restarted(self) -> Self {
        self.stop.cancel();
        self.running.await.unwrap();
        Self::at(self.api, self.kubernetes, self.dir)
    }

    async fn end(self) {
        self.stop.cancel();
        tokio::time::timeout(LIMIT, self.running)
            .await
            .expect("all tasks end")
            .unwrap();
    }

    /// Returns a path in the API group of trust bundles and pod certificates.
    fn certificates(&self, below: &str) -> String {
        let version = if self.kubernetes < KubernetesVersion::V1_37 {
            "v1beta1"
        } else {
            "v1"
        };
        format!("/apis/certificates.k8s.io/{version}/{below}")
    }

    fn path(&self, below: &str) -> PathBuf {
        self.dir.path().join(below)
    }
}

/// Returns a pod with one container that mounts each volume at `/NAME`.
fn pod(uid: &str, volumes: Value) -> Pod {
    let names = volumes
        .as_array()
        .unwrap()
        .iter()
        .map(|volume| volume["name"].as_str().unwrap().to_owned());
    let mounts: Vec<Value> = names
        .map(|name| json!({"name": name, "mountPath": format!("/{name}")}))
        .collect();
    let container = json!({"name": "main", "volumeMounts": mounts});
    serde_json::from_value(json!({
        "metadata": {"name": format!("pod-{uid}"), "namespace": "ns", "uid": uid},
        "spec": {"containers": [container], "volumes": volumes, "serviceAccountName": "robot"},
    }))
    .unwrap()
}

/// Runs `mount` or `umount`.
fn run(program: &str, arguments: &[&str], target: &Path) {
    assert!(
        Command::new(program)
            .args(arguments)
            .arg(target)
            .status()
            .unwrap()
            .success()
    );
}

/// Returns the mount points below a directory.
fn mounts_below(dir: &Path) -> BTreeSet<PathBuf> {
    let text = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let points = text
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(PathBuf::from);
    points.filter(|point| point.starts_with(dir)).collect()
}

/// Polls until a condition holds.
async fn until(what: &str, holds: impl FnMut() -> bool) {
    Wait::new(what, LIMIT).until_true(holds).await.unwrap();
}
