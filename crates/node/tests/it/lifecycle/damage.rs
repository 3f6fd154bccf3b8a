//! Missing or corrupt files in the data directory: the member repairs each, or refuses to start and names the file.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, MemberProcess, eventually};

use super::{cli_json, populate, start, verify};
use crate::support::{READY, binary, config_maps, create, side_by_side};

/// Files that a lone member repairs, or can do without.
const REPAIRED: [&str; 13] = [
    "member.key",
    "member.key.copy",
    "member.bin",
    "material.json",
    "material.json.copy",
    "cluster-info.json",
    "cluster-info.json.copy",
    "cluster-settings.bin",
    "reserve",
    "replica.id",
    "boot",
    "peers.json",
    "admin.kubeconfig",
];

#[derive(Debug, Clone, Copy)]
enum Damage {
    Missing,
    Empty,
    FlippedBit,
    OfAnotherCluster,
}

impl Damage {
    fn apply(self, file: &Path, foreign: &Path) -> anyhow::Result<()> {
        let mut content = fs::read(file).with_context(|| file.display().to_string())?;
        match self {
            Self::Missing => return Ok(fs::remove_file(file)?),
            Self::Empty => content.clear(),
            Self::FlippedBit => {
                // A log segment is mostly zeros, so this stays near the beginning.
                let at = (content.len() / 2).min(2_000);
                content[at] ^= 1;
            }
            Self::OfAnotherCluster => content = fs::read(foreign)?,
        }
        Ok(fs::write(file, content)?)
    }
}

fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    ensure!(Command::new("cp").arg("-a").arg(from).arg(to).status()?.success());
    Ok(())
}

#[test]
fn lone_member_repairs_a_file_or_names_it() {
    side_by_side(async || {
        let mut other = Cluster::found(binary()).await?;
        other.members[0].stop(READY).await?;
        let foreign = other.members[0].data_dir().to_owned();
        let mut cluster = Cluster::found(binary()).await?;
        let (intact, member) = (cluster.root().join("intact"), &mut cluster.members[0]);
        populate(member).await?;
        member.stop(READY).await?;
        let dir = member.data_dir().to_owned();
        copy_dir(&dir, &intact)?;
        let segment = fs::read_dir(dir.join("raft/epoch-1/log"))?
            .next()
            .context("no log")??
            .path();
        let segment = segment.strip_prefix(&dir)?.to_string_lossy().into_owned();

        // Files are damaged together unless one is the other's backup copy.
        let (copies, originals): (Vec<&str>, Vec<&str>) = REPAIRED.iter().partition(|name| name.ends_with(".copy"));
        let rows = [
            (originals, None),
            (copies, None),
            (vec![&segment], Some("raft/epoch-1/log")),
            (vec!["member.key", "member.key.copy"], Some("member.key")),
        ];
        for damage in [
            Damage::Missing,
            Damage::Empty,
            Damage::FlippedBit,
            Damage::OfAnotherCluster,
        ] {
            for (files, refusal) in &rows {
                fs::remove_dir_all(&dir)?;
                copy_dir(&intact, &dir)?;
                for file in files {
                    damage.apply(&dir.join(file), &foreign.join(file))?;
                }
                let case = || format!("{damage:?} {files:?}");
                match (start(member).await, refusal) {
                    (started, None) => {
                        started.with_context(case)?;
                        verify(member).await.with_context(case)?;
                        member.kill().await?;
                    }
                    (started, Some(named)) => {
                        let said = member.log_tail(2);
                        let is_clear = said.contains(named) && said.contains("engenho snapshot restore");
                        ensure!(started.is_err() && is_clear, "{}: {said}", case());
                    }
                }
            }
        }

        fs::remove_dir_all(&dir)?;
        copy_dir(&intact, &dir)?;
        fs::write(dir.join("material.json"), "{")?;
        fs::remove_file(dir.join("material.json.copy"))?;
        let (started, said) = (start(member).await, member.log_tail(2));
        ensure!(
            started.is_err() && said.contains("material.json") && !said.contains("delete"),
            "{said}"
        );
        ensure!(fs::read(dir.join("material.json"))? == b"{");
        other.finish().await?;
        cluster.finish().await
    });
}

#[test]
fn start_from_a_copy_of_the_data_directory_is_reported() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let (copy, member) = (cluster.root().join("copy"), &mut cluster.members[0]);
        let dir = member.data_dir().to_owned();
        let is_reported = async |member: &mut MemberProcess| {
            start(member).await?;
            let status = member.cli(&["status"]).await?.ok()?;
            anyhow::Ok(status.contains("started from a copy"))
        };
        member.stop(READY).await?;
        copy_dir(&dir, &copy)?;
        ensure!(!is_reported(member).await?, "after a stop");
        member.kill().await?;
        ensure!(!is_reported(member).await?, "after a crash");
        member.stop(READY).await?;

        copy_dir(&copy.join("."), &dir)?;
        ensure!(is_reported(member).await?, "overwritten in place");
        member.stop(READY).await?;
        fs::remove_dir_all(&dir)?;
        copy_dir(&copy, &dir)?;
        ensure!(is_reported(member).await?, "replaced");
        member.stop(READY).await?;
        ensure!(!is_reported(member).await?, "after a restart");
        cluster.finish().await
    });
}

/// Waits until a member's status names `count` members that do not vote because they are copies.
async fn until_copies(member: &MemberProcess, count: usize) -> anyhow::Result<()> {
    eventually("the alarms name the copies", READY, async || {
        let status = member.cli(&["status"]).await?.stdout;
        ensure!(status.matches("started from a copy").count() == count, "{status}");
        Ok(())
    })
    .await
}

#[test]
fn copied_voter_waits_for_the_others_or_a_recovery() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        let copy = cluster.root().join("copy");
        let restore = |member: &MemberProcess| {
            fs::remove_dir_all(member.data_dir())?;
            anyhow::Ok(fs::rename(&copy, member.data_dir())?)
        };
        cluster.members[1].stop(READY).await?;
        copy_dir(cluster.members[1].data_dir(), &copy)?;
        start(&mut cluster.members[1]).await?;
        cluster.settled(READY).await?;
        cluster.members[2].stop(READY).await?;
        create(&cluster.members[0].api()?, "kept").await?;
        for member in &mut cluster.members[..2] {
            member.kill().await?;
        }
        restore(&cluster.members[1])?;
        cluster.members[2].up()?;
        // The second start finds a stamp of its own.
        cluster.members[1].up()?;
        until_copies(&cluster.members[1], 1).await?;
        cluster.members[1].kill().await?;
        cluster.members[1].up()?;
        until_copies(&cluster.members[1], 1).await?;
        cluster.members[2].ready(READY).await?;
        cluster.members[2].api()?.get(&config_maps("kept")).await?.want(503)?;
        start(&mut cluster.members[0]).await?;
        until_copies(&cluster.members[1], 0).await?;
        cluster.members[1].ready(READY).await?;
        cluster.members[1].api()?.get(&config_maps("kept")).await?.want(200)?;

        // The whole cluster moves to new disks. The last write is missing on the first member.
        cluster.members[0].stop(READY).await?;
        create(&cluster.members[1].api()?, "last").await?;
        for member in &mut cluster.members[1..] {
            member.kill().await?;
        }
        for member in &mut cluster.members {
            copy_dir(member.data_dir(), &copy)?;
            restore(member)?;
            member.up()?;
        }
        for member in &mut cluster.members {
            member.ready(READY).await?;
            until_copies(member, 3).await?;
        }
        cluster.members[0].cli(&["recover", "--yes"]).await?.refused(4)?;
        if cluster.members[1].cli(&["recover", "--yes"]).await?.ok().is_err() {
            cluster.members[2].cli(&["recover", "--yes"]).await?.ok()?;
        }
        cluster.settled(READY).await?;
        for member in &cluster.members {
            eventually("the last write is served", READY, async || {
                member.api()?.get(&config_maps("last")).await?.want(200)
            })
            .await?;
        }
        cluster.finish().await
    });
}

#[test]
fn damaged_log_is_salvaged_up_to_the_damage() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let (root, member) = (cluster.root().to_owned(), &mut cluster.members[0]);
        populate(member).await?;
        for name in ["before", "unreadable", "later"] {
            create(&member.api()?, name).await?;
        }
        member.stop(READY).await?;
        let segment = fs::read_dir(member.data_dir().join("raft/epoch-1/log"))?.next();
        let segment = segment.context("no log")??.path();
        let mut damaged = fs::read(&segment)?;
        let at = damaged.windows(10).position(|bytes| bytes == b"unreadable");
        damaged[at.context("the write is not in the log")?] ^= 1;
        fs::write(&segment, &damaged)?;
        ensure!(start(member).await.is_err() && member.log_tail(2).contains("--salvage"));

        let [file, passphrase] = ["salvaged", "passphrase"].map(|name| root.join(name).to_string_lossy().into_owned());
        fs::write(&passphrase, "correct horse")?;
        let saved = cli_json(
            member,
            &["snapshot", "save", &file, "--salvage", "--passphrase-file", &passphrase],
        )
        .await?;
        let lost = &saved["lost"];
        ensure!(lost["entries"].as_u64() >= Some(2), "{lost}");
        ensure!(lost["keys"].to_string().contains("configmaps/default/later"), "{lost}");
        ensure!(fs::read(&segment)? == damaged, "the salvage changed the log");

        let mut fresh = MemberProcess::new(binary(), &root, "fresh");
        cli_json(
            &fresh,
            &["snapshot", "restore", &file, "--passphrase-file", &passphrase, "--yes"],
        )
        .await?;
        start(&mut fresh).await?;
        verify(&fresh).await?;
        fresh.api()?.get(&config_maps("before")).await?.want(200)?;
        fresh.api()?.get(&config_maps("later")).await?.want(404)?;
        cluster.members.push(fresh);
        cluster.finish().await
    });
}

#[test]
fn member_keeps_the_writes_that_undetected_copies_have_lost() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        let root = cluster.root().to_owned();
        let copy = |member: &MemberProcess| root.join(format!("copy-{}", member.name));
        // Two histories that elect in the same term have equal log ids, so the copies must be of the last term.
        let mut attempts = 0..5;
        let leader = loop {
            let attempt = attempts.next().context("the cluster keeps electing")?;
            let (term, leader) = (cluster.settled(READY).await?.term, cluster.leader().await?);
            for member in cluster.members.iter_mut().filter(|member| member.name != leader) {
                member.stop(READY).await?;
                let _ = fs::remove_dir_all(copy(member));
                copy_dir(member.data_dir(), &copy(member))?;
                start(member).await?;
            }
            let api = cluster.member(&leader)?.api()?;
            // The committed index reaches the disk only with a later write.
            for name in ["kept".to_owned(), format!("later-{attempt}"), format!("last-{attempt}")] {
                create(&api, &name).await?;
            }
            if cluster.member(&leader)?.status().await?.term == term {
                cluster.member_mut(&leader)?.kill().await?;
                break leader;
            }
        };
        cluster.kill_all().await?;
        for member in cluster.members.iter_mut().filter(|member| member.name != leader) {
            fs::remove_dir_all(member.data_dir())?;
            copy_dir(&copy(member), member.data_dir())?;
            fs::remove_file(member.data_dir().join("copy-stamp"))?;
        }
        for member in &mut cluster.members {
            let _ = fs::remove_file(member.data_dir().join("raft/watermarks"));
            if member.name != leader {
                member.up()?;
            }
        }
        for member in cluster.members.iter_mut().filter(|member| member.name != leader) {
            member.ready(READY).await?;
        }
        create(&cluster.running()?.api()?, "forked").await?;

        let member = cluster.member_mut(&leader)?;
        member.up()?;
        ensure!(!member.exit(READY).await?.success());
        let said = member.log_tail(20);
        ensure!(said.contains("lacks acknowledged writes"), "{said}");
        let [file, passphrase] = ["saved", "passphrase"].map(|name| root.join(name).to_string_lossy().into_owned());
        fs::write(&passphrase, "correct horse")?;
        cli_json(member, &["snapshot", "save", &file, "--passphrase-file", &passphrase]).await?;
        cluster.stop_all(READY).await?;

        let mut fresh = MemberProcess::new(binary(), &root, "fresh");
        let restore = ["snapshot", "restore", &file, "--passphrase-file", &passphrase, "--yes"];
        cli_json(&fresh, &restore).await?;
        start(&mut fresh).await?;
        fresh.api()?.get(&config_maps("kept")).await?.want(200)?;
        cluster.members.push(fresh);
        cluster.finish().await
    });
}
