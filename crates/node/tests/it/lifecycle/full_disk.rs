//! Members whose data directory is on a full file system.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use engenho_harness::{Cluster, MemberProcess, eventually};

use super::{cli_json, start};
use crate::support::{READY, SETTLED, binary, config_map, config_maps, create, side_by_side, value};

const VALUE_BYTES: usize = 900_000;

/// A tmpfs with room for the first log segment and a reserve of one more. Unmounted when dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(dir: &Path) -> anyhow::Result<Option<Self>> {
        fs::create_dir_all(dir)?;
        let mount = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=72m", "tmpfs"])
            .arg(dir)
            .output()?;
        if !mount.status.success() {
            eprintln!("skipped: cannot mount a tmpfs");
            return Ok(None);
        }
        Ok(Some(Self(dir.to_owned())))
    }

    /// Fills all free space. Can be called repeatedly.
    fn fill(&self) -> anyhow::Result<()> {
        let mut filler = File::options().create(true).append(true).open(self.0.join("filler"))?;
        ensure!(std::io::copy(&mut std::io::repeat(0), &mut filler).is_err());
        Ok(())
    }

    fn free(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.0.join("filler"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

async fn has_alarm(member: &MemberProcess) -> anyhow::Result<bool> {
    Ok(cli_json(member, &["status"]).await?["alarms"]
        .to_string()
        .contains("DiskFull"))
}

/// Writes large ConfigMaps until the alarm is raised, and returns the names of those that were acknowledged.
async fn write_until_full(member: &MemberProcess, disk: &SmallDisk) -> anyhow::Result<Vec<String>> {
    let (api, large, mut written) = (member.api()?, "x".repeat(VALUE_BYTES), Vec::new());
    for number in 0..60 {
        disk.fill()?;
        let name = format!("large-{number}");
        let reply = api.post(&config_maps(""), &config_map(&name, &large)).await;
        if reply.is_ok_and(|reply| reply.status == 201) {
            written.push(name);
        }
        if has_alarm(member).await? {
            return Ok(written);
        }
    }
    anyhow::bail!("the disk never filled up")
}

#[test]
fn only_voter_uses_its_reserve_then_serves_reads_and_restarts() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let Some(disk) = SmallDisk::mount(cluster.next_member().data_dir())? else {
            return Ok(());
        };
        cluster.add(&[]).await?;
        let member = &mut cluster.members[0];
        let written = write_until_full(member, &disk).await?;
        ensure!(
            written.len() * VALUE_BYTES > 8 << 20,
            "only {} writes went into the reserve",
            written.len()
        );
        member
            .api()?
            .post(&config_maps(""), &config_map("refused", ""))
            .await?
            .want(503)?;
        value(&member.api()?, &written[0]).await?;

        member.kill().await?;
        disk.fill()?;
        start(member).await?;
        let api = member.api()?;
        for name in &written {
            eventually(name, READY, async || value(&api, name).await).await?;
        }
        disk.free()?;
        create(&api, "after").await?;
        cluster.kill_all().await?;
        drop(disk);
        cluster.finish().await
    });
}

#[test]
fn full_disk_on_one_of_three_voters_is_tolerated_and_recovers() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let Some(disk) = SmallDisk::mount(cluster.next_member().data_dir())? else {
            return Ok(());
        };
        cluster.add(&[]).await?;
        cluster.grow(2).await?;
        cluster.settled(SETTLED).await?;
        let (full, other) = (&cluster.members[0], &cluster.members[1]);
        let written = write_until_full(other, &disk).await?;
        let api = full.api()?;
        eventually("writes go through the full member", SETTLED, async || {
            create(&api, "forwarded").await
        })
        .await?;
        eventually("an Event names the alarm", SETTLED, async || {
            let events = api
                .get("/api/v1/namespaces/default/events?fieldSelector=reason=DiskFull")
                .await?;
            ensure!(events.json()?.to_string().contains("the disk of n1 is full"));
            Ok(())
        })
        .await?;

        disk.free()?;
        eventually("the member's replica is back", SETTLED, async || {
            let status = cli_json(full, &["status"]).await?;
            ensure!(
                status["store"]["bytes"].as_u64() >= Some((written.len() * VALUE_BYTES) as u64),
                "{status}"
            );
            ensure!(!has_alarm(other).await?);
            Ok(())
        })
        .await?;
        cluster.kill_all().await?;
        drop(disk);
        cluster.finish().await
    });
}
