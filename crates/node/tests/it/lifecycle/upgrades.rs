//! Upgrades: rolling ones by hand and by `engenho upgrade`, and those of older releases with all members stopped.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{CliOutput, Cluster, Load, MemberProcess, eventually, prepare, run};
use revoada_core::format::{self, UPGRADE_PATHS};

use super::{cli_json, populate, start, verify};
use crate::support::{READY, SETTLED, binary, gentle, require_all, side_by_side};

const LOADS: &str = "loads";
pub(super) const ROLLOUT: Duration = Duration::from_secs(600);

/// A fake engenho that reports a version but exits when started as a member.
const FAILS_TO_START: &str = r#"fn main() {
    if std::env::args().nth(1).unwrap() != "version" {
        std::process::exit(9);
    }
    println!("{}", r"{'version':'9.0.0','kubernetes':'v1.34.0','kubernetesVersions':['1.36'],'formatLevels':{'min':1,'max':9}}".replace('\'', "\""));
}"#;

pub(super) fn installed(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.root().join(format!("{name}-engenho"))
}

/// Replaces a member's own binary. An upgrade renames over it, so a link is safe.
fn install(source: &Path, path: &Path) -> anyhow::Result<()> {
    let _ = fs::remove_file(path);
    Ok(fs::hard_link(source, path).or_else(|_| fs::copy(source, path).map(drop))?)
}

pub(super) async fn add(cluster: &mut Cluster, source: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let name = format!("n{}", cluster.members.len() + 1);
    install(source, &installed(cluster, &name))?;
    let mut member = MemberProcess::new(&installed(cluster, &name), cluster.root(), &name);
    member.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    match cluster.members.first() {
        Some(first) => member.join(&first.ticket(1).await?, false)?,
        None => member.up()?,
    }
    member.ready(READY).await?;
    cluster.members.push(member);
    Ok(())
}

async fn replace(cluster: &mut Cluster, number: usize, source: &Path) -> anyhow::Result<()> {
    cluster.members[number].stop(READY).await?;
    install(source, &installed(cluster, &cluster.members[number].name))?;
    start(&mut cluster.members[number]).await?;
    cluster.settled(SETTLED).await.map(drop)
}

async fn await_equal_hashes(cluster: &Cluster) -> anyhow::Result<()> {
    eventually("all replicas have one state hash", SETTLED, async || {
        let status = cli_json(&cluster.members[0], &["status"]).await?;
        let members = status["members"].as_array().context("no members")?;
        let hash = &members[0]["stateHash"];
        ensure!(
            hash.is_object() && members.iter().all(|member| member["stateHash"] == *hash),
            "{status}"
        );
        Ok(())
    })
    .await
}

#[test]
fn previous_release_is_replaced_one_member_at_a_time() {
    let Some(previous) = std::env::var_os("ENGENHO_PREVIOUS_BINARY").map(PathBuf::from) else {
        return eprintln!("skipped: ENGENHO_PREVIOUS_BINARY does not name the binary of the previous release");
    };
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        for source in [&previous, &previous, binary()] {
            add(&mut cluster, source, &[]).await?;
        }
        cluster.settled(SETTLED).await?;
        populate(&cluster.members[0]).await?;
        prepare(&cluster.members[0].api()?, LOADS).await?;
        let load = Load::start(cluster.clients_without("")?, gentle(LOADS, 0));
        let early = cluster.members[2].cli(&["upgrade", "finalize", "--yes"]).await?;
        let refusal = early.refused(4)?;
        ensure!(refusal.contains("install this version there first"), "{refusal}");
        // The old binary can be put back as long as it supports the cluster's level.
        for (number, source) in [(1, binary()), (1, &previous), (1, binary()), (0, binary())] {
            replace(&mut cluster, number, source).await?;
        }
        let record = load.stop().await?;
        require_all(&cluster.members[0].api()?, LOADS, &record).await?;
        verify(&cluster.members[1]).await?;
        await_equal_hashes(&cluster).await?;
        // The previous release could not read a later ticket, and so would not ask the cluster.
        let ticket = cluster.members[0].ticket(1).await?;
        let finalized = cli_json(&cluster.members[0], &["upgrade", "finalize", "--yes"]).await?;
        ensure!(finalized["formatLevel"] == format::SUPPORTED.max, "{finalized}");
        let mut late = MemberProcess::new(&previous, cluster.root(), "late");
        late.join(&ticket, false)?;
        late.exit(READY).await?;
        let said = late.log_tail(20);
        ensure!(said.contains("and the cluster is at level"), "{said}");
        cluster.finish().await
    });
}

/// Returns the hash of each file below `dir`, except the lock, which has the last process's ID.
fn file_hashes(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, [u8; 32]>> {
    let mut hashes = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            hashes.extend(file_hashes(&path)?);
        } else if path.is_file() && !path.ends_with("lock") {
            hashes.insert(path.clone(), *blake3::hash(&fs::read(&path)?).as_bytes());
        }
    }
    Ok(hashes)
}

/// Waits until the member has exited, and checks that it has named both ways to upgrade.
async fn require_refusal(member: &mut MemberProcess) -> anyhow::Result<()> {
    let status = member.exit(READY).await?;
    let said = member.log_tail(20);
    ensure!(
        status.code() == Some(4) && said.contains(UPGRADE_PATHS),
        "{status}: {said}"
    );
    Ok(())
}

#[test]
fn older_release_is_refused_while_it_runs_and_upgrades_with_all_members_stopped() {
    let Some(older) = std::env::var_os("ENGENHO_OLDER_BINARY").map(PathBuf::from) else {
        return eprintln!("skipped: ENGENHO_OLDER_BINARY does not name the binary of a release before 0.4.0");
    };
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        for _ in 0..3 {
            add(&mut cluster, &older, &[]).await?;
        }
        cluster.settled(SETTLED).await?;
        populate(&cluster.members[0]).await?;
        let mut joining = MemberProcess::new(binary(), cluster.root(), "joining");
        joining.join(&cluster.members[0].ticket(1).await?, false)?;
        require_refusal(&mut joining).await?;

        cluster.members[2].stop(READY).await?;
        let before = file_hashes(cluster.members[2].data_dir())?;
        install(binary(), &installed(&cluster, "n3"))?;
        cluster.members[2].up()?;
        require_refusal(&mut cluster.members[2]).await?;
        ensure!(file_hashes(cluster.members[2].data_dir())? == before);

        cluster.stop_all(READY).await?;
        let addons = cluster.members[0].data_dir().join("addons");
        fs::create_dir_all(addons.join("disabled"))?;
        for number in [0, 1] {
            install(binary(), &installed(&cluster, &cluster.members[number].name))?;
            cluster.members[number].up()?;
        }
        cluster.members[0].ready(READY).await?;
        verify(&cluster.members[0]).await?;
        ensure!(addons.join("disabled.skip").exists());
        let waiting = cli_json(&cluster.members[0], &["status"]).await?;
        ensure!(waiting["formatLevel"].as_u64() < Some(format::BASE.into()), "{waiting}");
        ensure!(
            waiting["warnings"].to_string().contains("engenho expel n3"),
            "{waiting}"
        );

        start(&mut cluster.members[2]).await?;
        eventually("the level has risen by itself", SETTLED, async || {
            let status = cli_json(&cluster.members[0], &["status"]).await?;
            ensure!(status["formatLevel"] == format::BASE, "{status}");
            Ok(())
        })
        .await?;
        verify(&cluster.members[2]).await?;
        let mut late = MemberProcess::new(&older, cluster.root(), "late");
        late.join(&cluster.members[0].ticket(1).await?, false)?;
        late.exit(READY).await?;
        let said = late.log_tail(20);
        ensure!(said.contains("0.4.0 and later only"), "{said}");
        await_equal_hashes(&cluster).await?;
        cluster.finish().await
    });
}

async fn upgrade(member: &MemberProcess, new: &Path) -> anyhow::Result<CliOutput> {
    run(member.command(&["upgrade", &new.to_string_lossy(), "--yes"]), ROLLOUT).await
}

#[test]
fn upgrade_rolls_back_a_bad_binary_and_rolls_out_a_good_one() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        for flags in [&["--format-level=6"][..], &[], &["--no-self-upgrade"]] {
            add(&mut cluster, binary(), flags).await?;
        }
        cluster.settled(SETTLED).await?;
        let (root, first) = (cluster.root(), &cluster.members[0]);
        populate(first).await?;
        let running_size = |member: &MemberProcess| {
            let pid = member.pid().context("it does not run")?;
            anyhow::Ok(fs::metadata(format!("/proc/{pid}/exe"))?.len())
        };
        let old_size = running_size(first)?;

        let (foreign, bad, good) = (root.join("foreign"), root.join("bad"), root.join("good"));
        fs::write(&foreign, b"\x7fELF\x02\x02\x01\0\0\0\0\0\0\0\0\0\0\x02\0\x16")?;
        ensure!(upgrade(first, &foreign).await?.refused(4)?.contains("built for s390x"));
        ensure!(
            upgrade(first, Path::new("/bin/true"))
                .await?
                .refused(4)?
                .contains("give an engenho binary")
        );
        ensure!(cli_json(first, &["status"]).await?["formatLevel"] == 6);

        fs::write(root.join("bad.rs"), FAILS_TO_START)?;
        let compiled = std::process::Command::new("rustc")
            .arg(root.join("bad.rs"))
            .arg("-o")
            .arg(&bad)
            .status()?;
        ensure!(compiled.success());
        let said = upgrade(first, &bad).await?.refused(1)?;
        ensure!(
            said.contains("n2 stays on its old binary") || said.contains("n1 stays on its old binary"),
            "{said}"
        );
        ensure!(said.contains("exit status: 9"), "{said}");
        cluster.settled(SETTLED).await?;
        ensure!(cli_json(first, &["upgrade", "status"]).await?["upgrade"]["phase"] == "Stopped");

        fs::copy(binary(), &good)?;
        fs::OpenOptions::new().append(true).open(&good)?.write_all(b"+")?;
        prepare(&first.api()?, LOADS).await?;
        let load = Load::start(vec![cluster.members[2].api()?], gentle(LOADS, 0));
        let printed = upgrade(first, &good).await?.ok().with_context(|| cluster.tails(30))?;
        ensure!(
            printed.contains("completed") && printed.contains("opted out: n3"),
            "{printed}"
        );
        let record = load.stop().await?;
        require_all(&first.api()?, LOADS, &record).await?;
        for (member, size) in cluster.members.iter().zip([old_size + 1, old_size + 1, old_size]) {
            let sizes = (
                running_size(member)?,
                installed(&cluster, &member.name).metadata()?.len(),
            );
            ensure!(sizes == (size, size), "{}: {sizes:?}", member.name);
            verify(member).await?;
        }
        let (chain, hash) = (
            first.cli(&["chain", "log"]).await?.ok()?,
            blake3::hash(&fs::read(&good)?),
        );
        ensure!(chain.contains(&format!("n2 runs {}", &hash.to_hex()[..10])), "{chain}");
        ensure!(cli_json(first, &["status"]).await?["formatLevel"] == 6);
        let has_snapshot = |member: &MemberProcess| member.data_dir().join("snapshots").exists();
        ensure!(cluster.members.iter().any(has_snapshot));
        cluster.finish().await
    });
}
