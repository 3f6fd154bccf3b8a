//! A file system whose host runs out of space.

use super::*;

/// The mount point of the host's disk in the test's namespace. A reset would unmount one in the kubelet's directory.
const DISK: &str = "/dev/shm";
const FILLER: &str = "/dev/shm/filler";

fn commit(directory: &Path) -> std::io::Result<()> {
    fs::create_dir(directory)?;
    fs::File::open(directory)?.sync_all()
}

/// Runs `test` once the full disk has aborted a journal with commits.
async fn with_full_disk(test: impl AsyncFnOnce(&mut Fixture)) {
    if let Some(dir) = std::env::var_os(DIR_VARIABLE) {
        let mounted = Command::new("mount")
            .args(["-ttmpfs", "-osize=48m", "disk", DISK])
            .status();
        assert!(mounted.unwrap().success());
        std::os::unix::fs::symlink(DISK, Path::new(&dir).join("store")).unwrap();
    }
    with_volume(AccessType::Mount(MountVolume::default()), async |node| {
        node.mount("a", false).await;
        let root = node.dir.join("a");
        commit(&root.join("old")).unwrap();
        commit(&root.join("old/committed")).unwrap();
        fs::write(FILLER, vec![1; 48 << 20]).unwrap_err();
        let mut errors = (0..1000).filter_map(|index| commit(&root.join(index.to_string())).err());
        assert!(errors.any(|error| error.kind() == ErrorKind::ReadOnlyFilesystem));

        test(node).await;
    })
    .await;
}

/// Like [`with_full_disk`], and then checks the commits.
async fn with_aborted_journal(test: impl AsyncFnOnce(&mut Fixture)) {
    with_full_disk(async |node| {
        test(node).await;
        node.mount("a", false).await;
        commit(&node.dir.join("a/old/committed/new")).unwrap();
        node.unpublish("a").await;
        node.unstage().await;
        node.assert_image_is_clean();
    })
    .await;
}

#[tokio::test]
async fn mount_on_a_full_disk_keeps_the_journal() {
    with_aborted_journal(async |node| {
        node.unpublish("a").await;
        node.unstage().await;
        assert!(node.stage().await.unwrap_err().message().contains("failed to replay"));
        until("the removal of the device that e2fsck could harm", || !node.is_in_use()).await;
        fs::remove_file(FILLER).unwrap();
        // The kernel may report the failed writes once more. The kubelet retries too.
        let _ = node.stage().await;
    })
    .await;
}

#[tokio::test]
async fn aborted_file_system_is_mounted_again() {
    with_aborted_journal(async |node| {
        fs::remove_file(FILLER).unwrap();
        until("the pod's restart", || node.cluster.restarts.load(SeqCst) > 0).await;
        node.unpublish("a").await;
    })
    .await;
}

#[tokio::test]
async fn shutdown_unmounts_a_file_system_that_cannot_be_flushed() {
    with_full_disk(async |node| {
        node.agent.shut_down().await;
        let mounts = foundation::mountinfo::read().unwrap();
        assert!(!mounts.iter().any(|mount| mount.point.starts_with(&node.dir)));
    })
    .await;
}
