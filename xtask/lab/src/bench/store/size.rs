//! Store footprint benchmark: memory and disk with many keys, and their growth over time.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_etcd_wire::etcdserverpb as pb;
use futures_util::future::try_join_all;
use tokio::task::JoinSet;

use super::load::{self, Operation};
use super::{MIB, READY, Servers};
use crate::bench::api::progress;
use crate::bench::report::Row;

/// Returns the metadata of all files under `dir`.
fn files(dir: &Path) -> Vec<std::fs::Metadata> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let below = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => files(&entry.path()),
        found => found.into_iter().collect(),
    };
    entries.flat_map(below).collect()
}

fn disk_mib(dir: &Path) -> f64 {
    files(dir).iter().map(|file| file.blocks() * 512).sum::<u64>() as f64 / MIB
}

/// Fills a member with 1 KiB keys, kills it and measures its restart.
pub(crate) async fn many_keys(binary: &Path, keys: usize) -> anyhow::Result<Vec<Row>> {
    const CLIENTS: usize = 500;
    let (mut cluster, servers) = Servers::engenho(binary, 1, &[]).await?;
    let (each, started, mut tasks) = (keys.div_ceil(CLIENTS), Instant::now(), JoinSet::new());
    progress(&format!("writing {keys} keys"));
    for mut client in load::clients(&servers, CLIENTS)? {
        tasks.spawn(async move {
            for index in 0..each {
                let put = client.put(index, 1024);
                client.kv.put(put).await?;
            }
            anyhow::Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    let member = &mut cluster.members[0];
    let mut rows = vec![
        Row::single(
            &format!("writing {keys} keys of 1 KiB"),
            started.elapsed().as_secs_f64(),
            "s",
            None,
        ),
        Row::single("RSS with all keys", servers.memory_mib()?, "MiB", None),
        Row::single(
            "disk usage with all keys and history",
            disk_mib(member.data_dir()),
            "MiB",
            None,
        ),
    ];
    let snapshots = files(&member.data_dir().join("raft/epoch-1/snapshots"));
    if let Some(last) = snapshots.iter().max_by_key(|file| file.len())
        && let Ok(created) = last.created()
    {
        let what = format!("writing the last snapshot, {:.0} MiB", last.len() as f64 / MIB);
        rows.push(Row::single(
            &what,
            last.modified()?.duration_since(created)?.as_secs_f64(),
            "s",
            None,
        ));
    }
    member.kill().await?;
    let started = Instant::now();
    member.up()?;
    member.ready(READY).await?;
    servers.wait_until_serving().await?;
    rows.push(Row::single(
        "SIGKILL to first read",
        started.elapsed().as_secs_f64(),
        "s",
        Some(10.0),
    ));
    let all = pb::RangeRequest {
        key: "/bench/".into(),
        range_end: "/bench0".into(),
        count_only: true,
        ..Default::default()
    };
    let count = load::clients(&servers, 1)?[0].kv.range(all).await?.into_inner().count;
    ensure!(
        usize::try_from(count)? == each * CLIENTS,
        "found {count} keys after the restart"
    );
    cluster.finish().await?;
    Ok(rows)
}

/// Runs 400 mixed operations per second on a fixed set of keys, with one minute of history. Prints memory and disk
/// usage every minute.
pub(crate) async fn long_load(binary: &Path, minutes: u64) -> anyhow::Result<Vec<Row>> {
    const MIX: [Operation; 4] = [
        Operation::Put(256),
        Operation::Put(1024),
        Operation::Update,
        Operation::Read,
    ];
    let (cluster, servers) = Servers::engenho(binary, 1, &["--store-retention", "1m"]).await?;
    let (mut clients, mut pace, mut curve) = (
        load::clients(&servers, 100)?,
        tokio::time::interval(Duration::from_millis(250)),
        Vec::new(),
    );
    let mut leases = pb::lease_client::LeaseClient::new(cluster.members[0].etcd()?);
    for minute in 1..=minutes {
        for operation in MIX.into_iter().cycle().take(240) {
            pace.tick().await;
            try_join_all(clients.iter_mut().map(|client| client.call(operation))).await?;
            clients[0].call(Operation::Watched).await?;
            let lease = leases
                .lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 5 })
                .await?
                .into_inner()
                .id;
            clients[0]
                .kv
                .put(pb::PutRequest {
                    key: format!("/leased/{lease}").into(),
                    lease,
                    ..Default::default()
                })
                .await?;
        }
        let (memory, disk) = (servers.memory_mib()?, disk_mib(cluster.members[0].data_dir()));
        progress(&format!("minute {minute}: memory {memory:.0} MiB, disk {disk:.0} MiB"));
        curve.push([memory, disk]);
    }
    cluster.finish().await?;
    let (early, late) = curve.split_at_checked(curve.len() / 2).context("no samples")?;
    let peak = |half: &[[f64; 2]], metric: usize| half.iter().map(|sample| sample[metric]).fold(0.0, f64::max);
    let row = |(metric, name)| {
        Row::single(
            &format!("peak {name}, second half / first half"),
            peak(late, metric) / peak(early, metric),
            "x",
            Some(1.15),
        )
    };
    Ok(["memory", "disk"].into_iter().enumerate().map(row).collect())
}
