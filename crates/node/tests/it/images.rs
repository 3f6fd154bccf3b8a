//! Peer-to-peer transfers between members: images over slow links without a registry, Raft snapshots, and the binary.

use anyhow::{Context, ensure};
use engenho_etcd_wire::etcdserverpb as pb;
use engenho_harness::images::{TestImage, TestRegistry};
use engenho_harness::{Cluster, ClusterBuilder, MemberProcess, NetnsTestbed, eventually};
use serde_json::json;
use tokio::task::JoinHandle;

use crate::support::{READY, SETTLED, binary, little_disk, side_by_side};

const NAME: &str = "localhost/tests/noise:1";
const BYTES: u64 = 24 << 20;

/// Starts a pull, and returns it once the member has `bytes` from peers. Fails at once if the pull ends before that.
async fn pull_until(member: &MemberProcess, bytes: u64) -> anyhow::Result<JoinHandle<anyhow::Result<()>>> {
    let mut pull = member.pull(NAME);
    tokio::select! {
        reached = member.wait_for_peer_bytes(NAME, bytes) => reached?,
        ended = &mut pull => anyhow::bail!("the pull on {} ended early: {:?}", member.name, ended?),
    }
    Ok(pull)
}

#[test]
fn air_gapped_pull_survives_a_killed_peer_and_a_full_disk() {
    if let Some(reason) = NetnsTestbed::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let ground = NetnsTestbed::new(3, cluster.root())?;
        // No member has room for a second copy, so the only transfers are the test's.
        let builder = ClusterBuilder::on(&ground).flags(["--image-quota", "64Mi"]);
        builder.grow(&mut cluster, 3).await?;
        let [source, middle, last] = &mut cluster.members[..] else {
            anyhow::bail!("not three members")
        };
        source.import(&TestImage::noise(BYTES as usize, 0), NAME).await?;
        ground.limit("n1", Some(16_000))?;

        // The members form a replication chain, and the middle one is killed.
        middle.wait_for_peer_bytes(NAME, 0).await?;
        last.wait_for_peer_bytes(NAME, 0).await?;
        let interrupted = pull_until(middle, BYTES / 4).await?;
        // Throttle the source, so that the last member catches up with the middle one even on a slow machine.
        ground.limit("n1", Some(1_000))?;
        let ahead = middle.image_stat(NAME, "bytesFromPeers").await?;
        let pulled = pull_until(last, ahead).await?;
        // The middle member has gone on meanwhile. The source must send again what only that member has.
        let at_middle = middle.image_stat(NAME, "bytesFromPeers").await?;
        let lost = at_middle.saturating_sub(last.image_stat(NAME, "bytesFromPeers").await?);
        if interrupted.is_finished() {
            anyhow::bail!("the pull ended before the member was killed: {:?}", interrupted.await?);
        }
        middle.kill().await?;
        ensure!(
            interrupted.await?.is_err(),
            "the pull completed before the member was killed"
        );
        ground.limit("n1", None)?;
        pulled.await??;
        let sent = source.image_stat(NAME, "bytesSent").await?;
        ensure!(sent < lost + BYTES * 5 / 4, "the source sent {sent} bytes, {lost} lost");

        middle.up()?;
        middle.ready(READY).await?;
        middle.wait_for_peer_bytes(NAME, 0).await?;
        middle.pull(NAME).await??;
        let rest = middle.image_stat(NAME, "bytesFromPeers").await?;
        ensure!(rest < BYTES * 7 / 8, "{rest} bytes came after the restart");
        let table = middle.cli(&["image", "peers", NAME]).await?.ok()?;
        ensure!(table.matches("n1, n2, n3").count() == 3, "{table}");

        // Pull again, onto a disk that fills up during the transfer.
        last.kill().await?;
        middle.kill().await?;
        let disk = middle.data_dir().join("images");
        little_disk(&disk)?;
        middle.up()?;
        middle.ready(READY).await?;
        middle.wait_for_peer_bytes(NAME, 0).await?;
        ground.limit("n1", Some(16_000))?;
        let refused = pull_until(middle, BYTES / 4).await?;
        // Throttle the source, so that the transfer outlasts filling the disk.
        ground.limit("n1", Some(1_000))?;
        let (filler, mut zeros) = (disk.join("filler"), std::io::repeat(0));
        ensure!(std::io::copy(&mut zeros, &mut std::fs::File::create(&filler)?).is_err());
        ground.limit("n1", None)?;
        let why = refused
            .await?
            .err()
            .context("the pull succeeded on a full disk")?
            .to_string();
        ensure!(why.contains("no space for images"), "{why}");
        std::fs::remove_file(filler)?;
        eventually("the partial download is removed", SETTLED, async || {
            let room = rustix::fs::statvfs(&disk)?;
            let used = (room.f_blocks - room.f_bfree) * room.f_frsize;
            (used < BYTES / 8).then_some(()).context(used)
        })
        .await?;
        middle.pull(NAME).await??;
        cluster.kill_all().await?;
        ground.remove()?;
        cluster.finish().await
    });
}

#[test]
fn pull_succeeds_with_one_intact_peer_and_no_registry() {
    side_by_side(async || {
        let cluster = Cluster::start(binary(), 4).await?;
        let (registry, image) = (TestRegistry::start().await?, TestImage::noise(3 << 20, 0));
        let (name, (digest, content)) = (registry.push("app:1", &image), image.largest());
        let layer = |member: usize| {
            cluster.members[member]
                .data_dir()
                .join("images/blobs/sha256")
                .join(digest.hex())
        };
        cluster.members[0].pull(&name).await??;
        drop(registry);
        for liar in [1, 2] {
            cluster.members[liar].import(&image, &name).await?;
            std::fs::write(layer(liar), vec![0; content.len()])?;
        }
        let last = &cluster.members[3];
        let peers = async || last.cli(&["image", "peers", &name]).await?.ok();
        eventually("all three members advertise the image", SETTLED, async || {
            peers().await?.find("n1, n2, n3").context("not yet")
        })
        .await?;
        // The first pulls use any member that has computed a hash. Later, the members with corrupt copies outvote the
        // honest one.
        eventually("a liar is caught", SETTLED, async || {
            last.pull(&name).await?.expect("one member has an intact copy");
            assert!(std::fs::read(layer(3))? == *content);
            last.cli(&["image", "rm", &name]).await?.ok()?;
            (last.image_stat(&name, "verificationFailures").await? > 0)
                .then_some(())
                .context("no corrupt peer was tried")
        })
        .await?;
        cluster.finish().await
    });
}

#[test]
fn imported_image_gets_a_second_copy_and_its_last_is_not_removed_without_force() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 2).await?;
        cluster.settled(SETTLED).await?;
        let [first, second] = &mut cluster.members[..] else {
            anyhow::bail!("not two members")
        };
        let spare = "localhost/tests/spare:1";
        second.import(&TestImage::noise(1024, 1), spare).await?;
        second.import(&TestImage::noise(1024, 2), NAME).await?;
        let template = json!({
            "metadata": {"labels": {"app": "a"}},
            "spec": {"containers": [{"name": "a", "image": NAME}]},
        });
        let deployment = json!({
            "metadata": {"name": "a"},
            "spec": {"replicas": 0, "selector": {"matchLabels": {"app": "a"}}, "template": template},
        });
        let (api, path) = (first.api()?, "/apis/apps/v1/namespaces/default/deployments");
        api.post(path, &deployment).await?.want(201)?;
        let has_copies = async |expected: [bool; 2]| {
            let list = first.cli(&["image", "list"]).await?.ok()?;
            ensure!([NAME, spare].map(|name| list.contains(name)) == expected, "{list}");
            Ok(())
        };
        eventually("the second copies", SETTLED, async || has_copies([true, true]).await).await?;

        // A second copy goes with the import, so it does not count. Its own removal is local.
        let remove = ["image", "rm", NAME];
        second.cli(&remove).await?.refused(4)?;
        first.cli(&remove).await?.ok()?;
        for (member, command) in [
            (&*second, &["leave"][..]),
            (&*second, &remove[..]),
            (&*first, &["expel", "n2"][..]),
        ] {
            let error = member.cli(command).await?.refused(4)?;
            let hint = format!("hint: run `engenho image pull {NAME}`");
            ensure!(error.contains(&hint) && !error.contains(spare), "{error}");
        }
        second.cli(&["image", "rm", spare]).await?.ok()?;
        eventually("the second copy goes", SETTLED, async || {
            has_copies([false, false]).await
        })
        .await?;

        // A copy that came from a member becomes the last one.
        first.pull(NAME).await??;
        eventually("the importer sees the copy", SETTLED, async || {
            let table = second.cli(&["image", "peers", NAME]).await?.ok()?;
            table.contains("n1, n2").then_some(()).context(table)
        })
        .await?;
        second.cli(&remove).await?.ok()?;
        first.cli(&remove).await?.refused(4)?;
        second.pull(NAME).await??;
        second.cli(&["leave"]).await?.ok()?;
        second.exit(SETTLED).await?;
        first.cli(&remove).await?.refused(4)?;
        first.cli(&["image", "rm", "--force", NAME]).await?.ok()?;
        ensure!(!first.cli(&["image", "list"]).await?.ok()?.contains(NAME));

        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: `engenho reset` needs root");
            return cluster.finish().await;
        }
        let store = second.data_dir().join("images");
        let said = second.cli(&["reset", "--yes"]).await?.ok()?;
        ensure!(said.contains(NAME) && store.join("images.json").exists(), "{said}");
        let lock = second.data_dir().join("lock");
        let said = second.cli(&["reset", "--data", "--yes"]).await?.ok()?;
        let left = Vec::from_iter(
            std::fs::read_dir(second.data_dir())?
                .flatten()
                .map(|entry| entry.path())
                .filter(|path| !path.ends_with("snapshot.passphrase")),
        );
        ensure!(said.contains(NAME) && left == [store.clone()], "{said}");
        std::fs::write(lock, "")?;
        second.cli(&["reset", "--yes", "--force"]).await?.ok()?;
        ensure!(!store.exists());
        cluster.finish().await
    });
}

#[test]
fn expel_does_not_warn_of_images_that_it_has_checked() {
    side_by_side(async || {
        let cluster = Cluster::start(binary(), 2).await?;
        cluster.settled(SETTLED).await?;
        cluster.members[1].import(&TestImage::noise(1024, 1), NAME).await?;
        cluster.members[0].wait_for_peer_bytes(NAME, 0).await?;
        let said = cluster.members[0].cli(&["expel", "n2"]).await?.ok()?;
        ensure!(said.contains("n2 is expelled") && !said.contains("images"), "{said}");
        cluster.finish().await
    });
}

#[test]
fn new_member_fetches_the_snapshot_from_all_replicas_and_the_binary_from_a_peer() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        cluster.settled(SETTLED).await?;
        let mut kv = pb::kv_client::KvClient::new(cluster.members[0].etcd()?);
        for key in 0..8 {
            kv.put(pb::PutRequest {
                key: vec![b'a' + key].into(),
                value: vec![key; 1 << 20].into(),
                ..Default::default()
            })
            .await?;
        }
        // Each lease grant is a Raft log entry. Write enough of them to trigger a snapshot and log compaction.
        let leases = pb::lease_client::LeaseClient::new(cluster.members[0].etcd()?);
        let grant = async || {
            leases
                .clone()
                .lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3_600 })
                .await
        };
        for _ in 0..100 {
            futures_util::future::try_join_all((0..50).map(|_| grant())).await?;
        }
        eventually("all have written a snapshot", SETTLED, async || {
            let file = "raft/epoch-1/snapshots/snap-0000000000001000";
            cluster
                .members
                .iter()
                .all(|member| member.data_dir().join(file).exists())
                .then_some(())
                .context("one has not")
        })
        .await?;
        cluster.grow(1).await?;
        cluster.settled(SETTLED).await?;
        let newcomer = &cluster.members[3];
        let log = std::fs::read_to_string(newcomer.log())?;
        ensure!(log.contains("got a snapshot from 3 replicas"), "{log}");

        let hash_of = |path: &std::path::Path| {
            anyhow::Ok(
                blake3::Hasher::new()
                    .update_reader(std::fs::File::open(path)?)?
                    .finalize()
                    .to_string(),
            )
        };
        let hash = hash_of(binary())?;
        eventually("all members report their binary", SETTLED, async || {
            let table = newcomer.cli(&["binary", "list"]).await?.ok()?;
            (table.matches(&hash).count() == 4).then_some(()).context(table)
        })
        .await?;
        let mut fetch = newcomer.command(&["binary", "fetch", &hash]);
        let fetched = tokio::select! {
            fetched = fetch.kill_on_drop(true).output() => fetched?,
            bytes = until_download_stalls(newcomer.data_dir()) => anyhow::bail!("the download stalled at {bytes} bytes"),
        };
        ensure!(fetched.status.success(), "{fetched:?}");
        ensure!(hash_of(std::str::from_utf8(&fetched.stdout)?.trim().as_ref())? == hash);
        let refused = newcomer.cli(&["binary", "fetch", &"0".repeat(64)]).await?.refused(1)?;
        ensure!(refused.contains("no other member"), "{refused}");
        cluster.finish().await
    });
}

/// Returns the size of the download in `dir` once it has stopped growing. Its total time depends on the machine's load,
/// because the debug binary is large and transfers run at a low priority.
async fn until_download_stalls(dir: &std::path::Path) -> u64 {
    let mut last = 0;
    loop {
        tokio::time::sleep(SETTLED).await;
        let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let partial = files.filter(|file| file.file_name().to_string_lossy().ends_with(".engenho-tmp"));
        let bytes = partial.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        if bytes == last {
            return bytes;
        }
        last = bytes;
    }
}
