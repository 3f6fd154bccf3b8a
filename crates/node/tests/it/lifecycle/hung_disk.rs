//! A leader whose data directory is on a frozen file system.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use engenho_harness::{Cluster, eventually};

use super::cli_json;
use crate::support::{HANG, SETTLED, binary, config_maps, create, require_alarm_metric, side_by_side, value};

/// An ext4 file system on a loop device. Thawed and unmounted when dropped.
struct LoopDisk(PathBuf);

impl LoopDisk {
    fn mount(dir: &Path) -> anyhow::Result<Option<Self>> {
        let script = r#"mkdir -p "$1" && truncate -s 1G "$1.img" && mkfs.ext4 -q "$1.img" &&
            mount -o loop "$1.img" "$1" && rmdir "$1/lost+found""#;
        let mounted = Command::new("sh").args(["-c", script, "sh"]).arg(dir).output()?;
        if !mounted.status.success() {
            eprintln!("skipped: cannot mount ext4 on a loop device");
            return Ok(None);
        }
        Ok(Some(Self(dir.to_owned())))
    }

    fn fsfreeze(&self, flag: &str) -> anyhow::Result<()> {
        let done = Command::new("fsfreeze").arg(flag).arg(&self.0).output()?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = self.fsfreeze("--unfreeze");
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn leader_with_a_hung_disk_is_replaced_and_forwards_requests() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let Some(disk) = LoopDisk::mount(cluster.next_member().data_dir())? else {
            return Ok(());
        };
        cluster.add(&[]).await?;
        cluster.grow(3).await?;
        cluster.settled(SETTLED).await?;
        let (hung, healthy) = (cluster.member("n1")?, cluster.member("n2")?);
        let (through_hung, through_healthy) = (hung.api()?, healthy.api()?);
        let mut watch = through_hung.lines(&format!("{}?watch=true", config_maps(""))).await?;

        disk.fsfreeze("--freeze")?;
        eventually("the standby has replaced n1", HANG, async || {
            create(&through_healthy, "during").await?;
            let status = healthy.status().await?;
            let voters = status.names_of("voter");
            ensure!(
                voters.len() == 3 && !voters.contains(&"n1"),
                "the voters are {voters:?}"
            );
            Ok(())
        })
        .await?;
        require_alarm_metric(healthy, "DiskStalled", 1).await?;
        let chain = cli_json(healthy, &["chain", "log"]).await?.to_string();
        ensure!(chain.contains("has a disk that does not finish writes"), "{chain}");
        // The watch ends, so that its client does not keep an old state.
        while watch.next(HANG).await?.is_some() {}
        // A former replica has keys to delete, which must not stop its forwarding.
        eventually("n1 closes its replica", HANG, async || {
            ensure!(std::fs::read_to_string(hung.log())?.contains("closing the replica"));
            Ok(())
        })
        .await?;
        create(&through_hung, "forwarded").await?;
        ensure!(value(&through_hung, "during").await? == "during");

        disk.fsfreeze("--unfreeze")?;
        eventually("n1 is healthy again", HANG, async || {
            require_alarm_metric(healthy, "DiskStalled", 0).await
        })
        .await?;
        cluster.settled(SETTLED).await?;
        ensure!(value(&through_hung, "forwarded").await? == "forwarded");
        cluster.stop_all(HANG).await?;
        drop(disk);
        cluster.finish().await
    });
}
