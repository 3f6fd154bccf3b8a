//! The agent with the real data path and kernel, driven through its CSI socket.

#![allow(clippy::disallowed_methods)]

mod cluster;
mod full_disk;
mod host;

use std::fs;
use std::io::{ErrorKind, Seek, SeekFrom, Write};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cluster::{Cluster, NODE};
use engenho_mounts::csi::v1::node_client::NodeClient;
use engenho_mounts::csi::v1::volume_capability::{AccessType, BlockVolume, MountVolume};
use engenho_mounts::csi::v1::*;
use engenho_volume_agent::{Agent, AgentSetup, Directories, Reset};
use engenho_volume_api::{SnapshotState, Volume, VolumeSpec};
use futures_util::FutureExt;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

const VOLUME: &str = "pvc-1";
const SIZE: u64 = 32 << 20;
/// The directory of a test that runs in its own namespaces.
const DIR_VARIABLE: &str = "VOLUME_AGENT_TEST_DIR";

struct Fixture {
    dir: PathBuf,
    cluster: Arc<Cluster>,
    agent: Arc<Agent>,
    running: JoinSet<()>,
    csi: NodeClient<Channel>,
    capability: Option<VolumeCapability>,
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    foundation::Wait::new(what, Duration::from_secs(120))
        .until_true(is_so)
        .await
        .unwrap();
}

/// Runs the current test again in new mount and network namespaces.
fn run_isolated() {
    if !rustix::process::geteuid().is_root() || engenho_blockdev::probe().iter().any(|lack| lack.is_fatal) {
        return println!("skipped: volumes need root, FUSE and loop devices");
    }
    let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new("unshare"));
    command.arg("-mn").arg(std::env::current_exe().unwrap());
    command.args(["--exact", "--include-ignored", std::thread::current().name().unwrap()]);
    let output = command
        .env(DIR_VARIABLE, dir.path().canonicalize().unwrap())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("ok. 1 passed"),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn directories(dir: &Path) -> Directories {
    Directories {
        store: dir.join("store"),
        state: dir.join("state"),
        run: dir.join("run"),
    }
}

fn new_agent(dir: &Path, cluster: &Arc<Cluster>) -> Arc<Agent> {
    let helper = Path::new(env!("CARGO_BIN_EXE_volume-agent-test-helper"));
    let client = cluster.clone().client();
    let mut setup = AgentSetup::new(client, NODE.into(), directories(dir), dir.into(), cluster.clone());
    setup.data_path = directories(dir).client().with_program(helper);
    setup.port = 0;
    Agent::new(setup)
}

fn connect(dir: &Path) -> NodeClient<Channel> {
    let socket = format!("unix://{}/plugins_registry/volume.engenho.io.sock", dir.display());
    NodeClient::new(Endpoint::from_shared(socket).unwrap().connect_lazy())
}

async fn with_volume(access: AccessType, test: impl AsyncFnOnce(&mut Fixture)) {
    let Some(dir) = std::env::var_os(DIR_VARIABLE).map(PathBuf::from) else {
        return run_isolated();
    };
    let fs_type = matches!(access, AccessType::Mount(_)).then(|| "ext4".into());
    let spec = VolumeSpec {
        size_bytes: SIZE,
        replicas: 1,
        blank: true,
        fs_type,
        attached_node: Some(NODE.into()),
        ..VolumeSpec::default()
    };
    let cluster = Arc::new(Cluster::default());
    cluster.change(|volume| *volume = Volume::new(VOLUME, spec));
    let (directories, agent, mut running) = (directories(&dir), new_agent(&dir, &cluster), JoinSet::new());
    running.spawn(agent.clone().run());
    let testing = async {
        until("the replica", || cluster.volume.borrow().is_populated()).await;
        let csi = connect(&dir);
        let capability = Some(VolumeCapability {
            access_type: Some(access),
            access_mode: None,
        });
        test(&mut Fixture {
            dir: dir.clone(),
            cluster,
            agent,
            running,
            csi,
            capability,
        })
        .await;
    };
    let result = AssertUnwindSafe(Box::pin(testing)).catch_unwind().await;
    let reset = Reset::begin(&directories).unwrap().unwrap();
    let unmounted = engenho_mounts::reset(&dir);
    reset.finish().await.unwrap();
    unmounted.unwrap();
    result.unwrap();
    assert!(directories.store.join(VOLUME).join("replica/image").exists());
}

impl Fixture {
    fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    fn is_in_use(&self) -> bool {
        self.cluster.volume.borrow().status.nodes[NODE].in_use
    }

    fn assert_image_is_clean(&self) {
        let checked = Command::new("e2fsck")
            .arg("-fn")
            .arg(self.path("store/pvc-1/replica/image"))
            .output()
            .unwrap();
        assert!(checked.status.success(), "{checked:?}");
    }

    async fn stage(&mut self) -> tonic::Result<()> {
        let request = NodeStageVolumeRequest {
            volume_id: VOLUME.into(),
            staging_target_path: self.path("staged"),
            volume_capability: self.capability.clone(),
            ..Default::default()
        };
        self.csi.node_stage_volume(request).await.map(drop)
    }

    async fn mount(&mut self, pod: &str, readonly: bool) {
        self.stage().await.unwrap();
        let request = NodePublishVolumeRequest {
            volume_id: VOLUME.into(),
            staging_target_path: self.path("staged"),
            target_path: self.path(pod),
            volume_capability: self.capability.clone(),
            readonly,
            ..Default::default()
        };
        self.csi.node_publish_volume(request).await.unwrap();
        self.cluster.pods.fetch_add(1, SeqCst);
    }

    async fn unpublish(&mut self, pod: &str) {
        let request = NodeUnpublishVolumeRequest {
            volume_id: VOLUME.into(),
            target_path: self.path(pod),
        };
        self.csi.node_unpublish_volume(request).await.unwrap();
        self.cluster.pods.fetch_sub(1, SeqCst);
    }

    async fn request_unstage(&mut self) {
        let request = NodeUnstageVolumeRequest {
            volume_id: VOLUME.into(),
            staging_target_path: self.path("staged"),
        };
        self.csi.node_unstage_volume(request).await.unwrap();
    }

    async fn unstage(&mut self) {
        self.request_unstage().await;
        until("the release", || !self.is_in_use()).await;
    }

    async fn expand(&mut self, size_bytes: u64) {
        self.cluster.change(|volume| volume.spec.size_bytes = size_bytes);
        let request = NodeExpandVolumeRequest {
            volume_id: VOLUME.into(),
            staging_target_path: self.path("staged"),
            volume_capability: self.capability.clone(),
            capacity_range: Some(CapacityRange {
                required_bytes: size_bytes as i64,
                limit_bytes: 0,
            }),
            ..Default::default()
        };
        self.csi.node_expand_volume(request).await.unwrap();
    }

    async fn capacity(&mut self, pod: &str) -> u64 {
        let request = NodeGetVolumeStatsRequest {
            volume_id: VOLUME.into(),
            volume_path: self.path(pod),
            ..Default::default()
        };
        self.csi.node_get_volume_stats(request).await.unwrap().get_ref().usage[0].total as u64
    }
}

#[tokio::test]
async fn file_survives_a_snapshot_a_failed_device_and_growth() {
    let access = AccessType::Mount(MountVolume {
        mount_flags: vec!["noexec".into()],
        ..Default::default()
    });
    with_volume(access, async |node| {
        let (cluster, content) = (node.cluster.clone(), b"never synced by the pod");
        node.mount("a", false).await;
        node.mount("b", true).await;
        assert!(node.is_in_use() && !cluster.volume.borrow().may_format());
        assert_eq!(
            fs::write(node.path("b/file"), "").unwrap_err().kind(),
            ErrorKind::ReadOnlyFilesystem
        );
        assert!(
            rustix::fs::statvfs(node.path("b"))
                .unwrap()
                .f_flag
                .contains(rustix::fs::StatVfsMountFlags::NOEXEC)
        );
        node.unpublish("b").await;

        fs::write(node.path("a/file"), content).unwrap();
        cluster.change(|volume| assert!(volume.request_snapshot("s", 0).is_ok()));
        until("the snapshot", || {
            matches!(cluster.volume.borrow().snapshot_state("s"), SnapshotState::Ready { .. })
        })
        .await;
        let image = fs::read(node.path("store/pvc-1/snapshots/s/image")).unwrap();
        assert!(image.chunks(4096).any(|block| block.starts_with(content)));

        // Losing its record fails an open device.
        engenho_datapath::Client::new(&node.dir.join("run"))
            .forget(VOLUME)
            .await
            .unwrap_err();
        until("the pod's restart", || cluster.restarts.load(SeqCst) > 0).await;
        assert!(node.stage().await.unwrap_err().message().contains("still stopping"));
        node.unpublish("a").await;
        node.mount("a", false).await;
        fs::rename(node.path("a/file"), node.path("a/moved")).unwrap();

        node.unpublish("a").await;
        node.unstage().await;
        cluster.change(|volume| volume.spec.size_bytes = 2 * SIZE);
        until("the growth", || cluster.volume.borrow().usable_bytes() > SIZE).await;
        node.mount("a", false).await;
        assert!(node.capacity("a").await > SIZE);
        assert_eq!(fs::read(node.path("a/moved")).unwrap(), content);

        node.agent.shut_down().await;
        assert!(!node.is_in_use() && node.stage().await.is_err());
        node.assert_image_is_clean();
    })
    .await;
}

#[tokio::test]
async fn block_volume_is_not_formatted_and_grows_online() {
    with_volume(AccessType::Block(BlockVolume {}), async |node| {
        node.mount("a", false).await;
        assert!(fs::read(node.path("a")).unwrap() == vec![0; SIZE as usize]);
        node.expand(2 * SIZE).await;
        assert_eq!(
            fs::File::open(node.path("a")).unwrap().seek(SeekFrom::End(0)).unwrap(),
            2 * SIZE
        );
        assert_eq!(node.capacity("a").await, 2 * SIZE);
        node.unpublish("a").await;
        node.unstage().await;
    })
    .await;
}

#[tokio::test]
async fn busy_device_is_closed_after_a_restart_of_the_member() {
    with_volume(AccessType::Mount(MountVolume::default()), async |node| {
        node.mount("a", false).await;
        // The mount that is left keeps the device busy.
        node.request_unstage().await;
        node.running.shutdown().await;
        assert!(node.is_in_use());
        assert!(Command::new("umount").arg(node.path("a")).status().unwrap().success());
        node.running.spawn(new_agent(&node.dir, &node.cluster).run());
        until("the release", || !node.is_in_use()).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs CAP_SYS_RESOURCE; `.ci/extended vm` runs it"]
async fn ext4_grows_online() {
    with_volume(AccessType::Mount(MountVolume::default()), async |node| {
        node.mount("a", false).await;
        let (mut file, content) = (fs::File::create(node.path("a/file")).unwrap(), vec![7; SIZE as usize]);
        assert_eq!(file.write_all(&content).unwrap_err().kind(), ErrorKind::StorageFull);
        // The first step extends the only block group, and the second adds more.
        for size_bytes in [2 * SIZE, 32 * SIZE] {
            node.expand(size_bytes).await;
            assert!(node.capacity("a").await > size_bytes / 4 * 3);
        }
        let written = file.stream_position().unwrap();
        file.write_all(&content[written as usize..]).unwrap();
        drop(file);
        node.unpublish("a").await;
        node.unstage().await;
        node.assert_image_is_clean();
        node.mount("a", false).await;
        assert!(fs::read(node.path("a/file")).unwrap() == content);
    })
    .await;
}

#[tokio::test]
async fn socket_of_a_killed_member_is_removed_before_the_agent_runs() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("plugins_registry/volume.engenho.io.sock");
    std::fs::create_dir(socket.parent().unwrap()).unwrap();
    let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    new_agent(dir.path(), &Arc::default());
    assert!(socket.exists());
    // Closing is not enough while another test's child process has a copy.
    let listener = std::os::unix::net::UnixStream::from(std::os::fd::OwnedFd::from(listener));
    listener.shutdown(std::net::Shutdown::Both).unwrap();
    new_agent(dir.path(), &Arc::default());
    assert!(!socket.exists());
}
