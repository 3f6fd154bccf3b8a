//! Volumes of the classes `sized` and `replicated`.

use anyhow::{Context, Result, ensure};
use engenho_harness::volumes::{self, DATA_PATH, KEEPER, VolumeState, claim, mount_claim, stateful_set};
use engenho_harness::{Direction, eventually};
use serde_json::{Value, json};

use super::SOON;
use super::objects::{pod, script, spec};
use super::session::{Session, text};
use super::world::{HostKind, Parts, World, on_hosts, with_deadline};
use crate::attest::console;

/// Appends synced numbers to the volume, and counts the acknowledged ones outside it. An I/O error ends the container.
const WRITER: &str = "n=0; while n=$((n + 1)); do
    echo $n >>/data/$UID; sync /data/$UID /data; echo $n >>/tmp/acknowledged; sleep 0.05; done";

fn with_volumes(hosts: &[HostKind], test: impl AsyncFnOnce(&mut World) -> Result<()> + Send) {
    match volumes::missing() {
        Some(reason) => eprintln!("skipped: {reason}"),
        None => on_hosts(hosts, Some(1), test),
    }
}

fn mounting(mut pod: Value, claim: &str) -> Value {
    mount_claim(&mut pod["spec"], claim, "/data");
    pod
}

async fn run_on(session: &Session<'_>, claim: &str, lines: &str) -> Result<()> {
    session
        .succeeds(mounting(script(claim, lines, json!({}), json!({})), claim))
        .await
}

async fn until_true(session: &Session<'_>, pod: &str, line: &str) -> Result<()> {
    eventually(line, SOON, async || session.shell(pod, line).await.map(drop)).await
}

async fn state(world: &World, claim: &str) -> Result<VolumeState> {
    VolumeState::of(&world.cluster.members[0].api()?, "default", claim).await
}

async fn until_healthy(world: &World, claim: &str) -> Result<VolumeState> {
    eventually("the volume is healthy", 2 * SOON, async || {
        state(world, claim).await?.healthy()
    })
    .await
}

async fn check_when_detached(world: &World, claim: &str) -> Result<()> {
    let detached = eventually("the volume is detached", SOON, async || {
        let volume = state(world, claim).await?.healthy()?;
        ensure!(volume.attached.is_none(), "{}", volume.object);
        Ok(volume)
    });
    detached.await?.check_images(world.ground.hosts())
}

#[test]
fn sized_volumes_are_limited_grown_and_copied() {
    with_volumes(&[HostKind::RunsPods], async |world: &mut World| {
        let running = world.ground.host("n1")?.processes_named(&[DATA_PATH, KEEPER]);
        ensure!(running.is_empty(), "the data path runs without a volume");
        with_deadline(size_limit(world)).await?;
        let mut parts = Parts::default();
        parts.run("snapshot and clone", copies(world)).await;
        parts.run("growth", growth(world)).await;
        parts.run("raw block", raw_block(world)).await;
        parts.run("revert and undelete", revert_and_undelete(world)).await;
        parts.run("deletion", deletion(world)).await;
        parts.end()
    });
}

async fn size_limit(world: &World) -> Result<()> {
    let session = world.session();
    session
        .apply(&[
            claim("data", "sized", "32Mi"),
            mounting(pod("user", &["serve"]), "data"),
        ])
        .await?;
    session.ready("app=user", 1).await?;
    let fill = "dd if=/dev/zero of=/data/large bs=1M count=40 2>&1; rm /data/large";
    let printed = session.shell("user", fill).await?;
    ensure!(printed.contains("No space left"), "{printed}");
    Ok(())
}

async fn copies(world: &World) -> Result<()> {
    let session = world.session();
    session
        .shell("user", "echo before >/data/word && sync /data/word /data")
        .await?;
    let snapshot = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot",
        "metadata": {"name": "before"}, "spec": {"source": {"persistentVolumeClaimName": "data"}}});
    session.apply(&[snapshot]).await?;
    eventually("the snapshot is ready", SOON, async || {
        let snapshot = session
            .get("/apis/snapshot.storage.k8s.io/v1/namespaces/default/volumesnapshots/before")
            .await?;
        ensure!(snapshot["status"]["readyToUse"] == true, "{}", snapshot["status"]);
        Ok(())
    })
    .await?;
    session
        .shell("user", "echo after >/data/word && sync /data/word")
        .await?;
    let usage = world.cluster.members[0].cli(&["volume", "usage", "-o", "json"]).await?;
    let usage: Value = serde_json::from_str(&usage.ok()?)?;
    let own = &usage["volumes"][0];
    ensure!(
        own["claim"] == "default/data" && own["snapshotBytes"].as_u64() > Some(0),
        "{usage}"
    );
    let (mut restored, mut clone) = (claim("restored", "sized", "96Mi"), claim("clone", "sized", "32Mi"));
    restored["spec"]["dataSource"] =
        json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "before"});
    clone["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "data"});
    session.apply(&[restored, clone]).await?;
    tokio::try_join!(
        Box::pin(run_on(
            &session,
            "restored",
            "grep before /data/word; fallocate -l 41943040 /data/large"
        )),
        Box::pin(run_on(
            &session,
            "clone",
            "grep after /data/word; echo clone >/data/word"
        )),
    )?;
    session.shell("user", "grep after /data/word").await?;
    check_when_detached(world, "restored").await
}

async fn growth(world: &World) -> Result<()> {
    let session = world.session();
    session.shell("user", "echo kept >/data/kept").await?;
    session.apply(&[claim("data", "sized", "96Mi")]).await?;
    let has_grown = "grep kept /data/kept && fallocate -l 41943040 /data/large";
    if let Some(reason) = volumes::missing_for_online_growth() {
        eprintln!("skipped: {reason}");
        session.ok("delete pod user").await?;
        until_printed(
            &session,
            "get pvc data -o jsonpath={.status.conditions}",
            "FileSystemResizePending",
        )
        .await?;
        check_when_detached(world, "data").await?;
        session.apply(&[mounting(pod("user", &["serve"]), "data")]).await?;
    }
    until_printed(&session, "get pvc data -o jsonpath={.status.capacity}", "96Mi").await?;
    until_true(&session, "user", has_grown).await
}

async fn until_printed(session: &Session<'_>, line: &str, wanted: &str) -> Result<()> {
    eventually(&format!("`{line}` prints {wanted}"), 2 * SOON, async || {
        let printed = session.ok(line).await?;
        ensure!(printed.contains(wanted), "{printed}");
        Ok(())
    })
    .await
}

async fn raw_block(world: &World) -> Result<()> {
    let session = world.session();
    let raw = |size| {
        let mut claim = claim("raw", "sized", size);
        claim["spec"]["volumeMode"] = "Block".into();
        claim
    };
    let mut user = pod("raw", &["serve"]);
    user["spec"]["volumes"] = json!([{"name": "raw", "persistentVolumeClaim": {"claimName": "raw"}}]);
    user["spec"]["containers"][0]["volumeDevices"] = json!([{"name": "raw", "devicePath": "/dev/raw"}]);
    session.apply(&[raw("1Mi"), user]).await?;
    session.ready("app=raw", 1).await?;
    let write = "printf word | dd of=/dev/raw bs=1M seek=1 conv=fsync,notrunc";
    session.shell("raw", &format!("test -b /dev/raw && ! {write}")).await?;
    session.apply(&[raw("2Mi")]).await?;
    until_true(&session, "raw", write).await?;
    let mut expected = vec![0; 2 << 20];
    expected[1 << 20..][..4].copy_from_slice(b"word");
    let image = std::fs::read(state(world, "raw").await?.image(world.ground.host("n1")?))?;
    ensure!(image == expected, "the image differs from the device");
    Ok(())
}

async fn revert_and_undelete(world: &World) -> Result<()> {
    let (session, member) = (world.session(), &world.cluster.members[0]);
    let engenho = async |line: &str| {
        let command = member.command(&Vec::from_iter(line.split(' ')));
        engenho_harness::run(command, 2 * SOON).await
    };
    let (present, revert) = (
        state(world, "data").await?.name,
        "volume revert default/data before --yes",
    );
    let refusal = engenho(revert).await?.refused(4)?;
    ensure!(refusal.contains("pod user uses"), "{refusal}");
    session.ok("delete pod user").await?;
    let printed = engenho(revert).await?.ok()?;
    run_on(&session, "data", "grep before /data/word").await?;
    ensure!(printed.contains(&format!("volume undelete {present}")), "{printed}");
    engenho(&format!("volume undelete {present} --yes")).await?.ok()?;
    run_on(&session, "data", "grep after /data/word").await
}

async fn deletion(world: &World) -> Result<()> {
    let session = world.session();
    let image = state(world, "data").await?.image(world.ground.host("n1")?);
    ensure!(image.exists(), "there is no {}", image.display());
    session.ok("delete pods,pvc,volumesnapshots --all --wait=false").await?;
    eventually("the Volumes are deleted", SOON, async || {
        session.ok("delete deletedclaims --all --wait=false").await?;
        let list = session.get(volumes::PATH).await?;
        ensure!(list["items"][0].is_null(), "{list}");
        Ok(())
    })
    .await?;
    let directory = image.ancestors().nth(2).context("no directory")?;
    ensure!(!directory.exists(), "{} is left", directory.display());
    Ok(())
}

/// The pod of the StatefulSet `writer`, after it has acknowledged more writes.
#[derive(Debug)]
struct Progress {
    uid: String,
    node: String,
    acknowledged: u64,
}

impl Progress {
    async fn wait(world: &World) -> Result<Self> {
        let (session, mut first) = (world.session(), None);
        let acknowledged = eventually("the pod acknowledges writes", 2 * SOON, async || {
            let count: u64 = session
                .shell("writer-0", "wc -l </tmp/acknowledged")
                .await?
                .trim()
                .parse()?;
            ensure!(count > *first.get_or_insert(count) + 1, "it has stalled at {count}");
            Ok(count)
        })
        .await?;
        let pod = session.pod("writer-0").await?;
        ensure!(
            pod["status"]["containerStatuses"][0]["restartCount"] == 0,
            "{}",
            pod["status"]
        );
        Ok(Self {
            uid: text(&pod, "/metadata/uid")?.into(),
            node: text(&pod, "/spec/nodeName")?.into(),
            acknowledged,
        })
    }

    fn has_processes(&self) -> bool {
        let variable = format!("UID={}", self.uid);
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut environments = processes.filter_map(|process| std::fs::read(process.path().join("environ")).ok());
        environments.any(|all| all.split(|byte| *byte == 0).any(|one| one == variable.as_bytes()))
    }

    async fn continued(&self, world: &World) -> Result<Self> {
        let next = Self::wait(world).await?;
        ensure!(next.uid == self.uid, "the pod was replaced");
        Ok(next)
    }

    async fn is_kept(&self, world: &World) -> Result<()> {
        let line = format!("head -n {} /data/{}", self.acknowledged, self.uid);
        let stored = world.session().shell("writer-0", &line).await?;
        ensure!(
            stored.lines().eq((1..=self.acknowledged).map(|n| n.to_string())),
            "{self:?} lost writes: {stored}"
        );
        Ok(())
    }
}

#[test]
fn replicated_volume_survives_restarts_and_a_dead_host() {
    with_volumes(
        &[HostKind::Serves, HostKind::RunsPods, HostKind::IsNode],
        async |world: &mut World| {
            let mut spec = spec(&[]);
            spec["containers"][0]["command"] = json!(["sh", "-ec", WRITER]);
            spec["containers"][0]["env"] =
                json!([{"name": "UID", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}}]);
            mount_claim(&mut spec, "data", "/data");
            world
                .session()
                .apply(&[claim("data", "replicated", "32Mi"), stateful_set("writer", &spec)])
                .await?;
            with_deadline(restarts(world)).await?;
            with_deadline(failover(world)).await
        },
    );
}

async fn restarts(world: &mut World) -> Result<()> {
    let first = Progress::wait(world).await?;
    for node in ["n2", "n3"] {
        until_healthy(world, "data").await?;
        world.ground.host(node)?.kill_named(&[DATA_PATH])?;
        first
            .continued(world)
            .await
            .with_context(|| format!("after killing the data path of {node}"))?;
    }
    let volume = until_healthy(world, "data").await?;
    world.cluster.kill_all().await?;
    // Without a member there is no exec. The pod writes again only after an acknowledgement.
    let image = volume.image(world.ground.host(&first.node)?);
    let mut times = std::collections::BTreeSet::new();
    eventually("writes go on without any member", SOON, async || {
        times.insert(std::fs::metadata(&image)?.modified()?);
        ensure!(times.len() > 20, "the image changed {} times", times.len());
        Ok(())
    })
    .await?;
    world.restart_all().await?;
    first
        .continued(world)
        .await
        .context("after restarting the members")
        .map(drop)
}

async fn failover(world: &mut World) -> Result<()> {
    until_healthy(world, "data").await?;
    let before = Progress::wait(world).await?;
    let host = world.ground.host(&before.node)?.clone();
    world.cluster.member_mut(&host.name)?.kill().await?;
    ensure!(before.has_processes(), "the pod ended with its member");
    let others = Vec::from_iter(world.ground.hosts().iter().map(|other| other.name.clone()));
    let others = || others.iter().filter(|other| **other != host.name);
    others().try_for_each(|other| world.ground.cut(&host.name, other, Direction::Both))?;
    // `cargo xtask bench volumes` measures how long this takes.
    eventually("the pod moves", 2 * SOON, async || {
        let pod = world.session().pod("writer-0").await?;
        ensure!(text(&pod, "/spec/nodeName")? != host.name, "{}", pod["status"]);
        Ok(())
    })
    .await?;
    let after = Progress::wait(world).await?;
    ensure!(!before.has_processes(), "the cut-off pod runs beside its replacement");
    before.is_kept(world).await?;
    if console::has_browser() {
        let names = json!({"lost": host.name, "serving": after.node});
        console::browse(world.cluster.member("n1")?, "lostMachine", names).await?;
    }

    others().try_for_each(|other| world.ground.heal(&host.name, other, Direction::Both))?;
    world.ground.power_off(&host)?;
    world.ground.power_on(&host)?;
    world.restart_all().await?;
    until_healthy(world, "data").await?;
    after.continued(world).await?.is_kept(world).await?;
    world.session().ok("delete statefulset writer").await?;
    check_when_detached(world, "data").await
}

#[test]
#[ignore = "takes nearly all memory; `.ci/extended vm` runs it"]
fn heavy_writes_under_memory_pressure_finish() {
    const LEFT_KIB: usize = 400 << 10;
    const AVAILABLE_KIB_MAX: usize = 4 << 20;
    with_volumes(&[HostKind::RunsPods; 2], async |world: &mut World| {
        let session = world.session();
        let mut writer = mounting(pod("writer", &[]), "data");
        let lines = "until test -e /tmp/go; do sleep 1; done
            dd if=/dev/zero of=/data/large bs=1M count=800 conv=fsync; touch /tmp/done; sleep 1d";
        writer["spec"]["containers"][0]["command"] = json!(["sh", "-ec", lines]);
        // Critical pods are not evicted.
        writer["spec"]["priorityClassName"] = "system-node-critical".into();
        session.apply(&[claim("data", "replicated", "1Gi"), writer]).await?;
        session.ready("app=writer", 1).await?;
        until_healthy(world, "data").await?;
        let memory = std::fs::read_to_string("/proc/meminfo")?;
        let available = memory
            .split_whitespace()
            .skip_while(|word| *word != "MemAvailable:")
            .nth(1);
        let available_kib: usize = available.context("no MemAvailable")?.parse()?;
        ensure!(
            available_kib < AVAILABLE_KIB_MAX,
            "run this test in a virtual machine with at most 4 GiB"
        );
        let ballast = std::hint::black_box(vec![1_u8; available_kib.saturating_sub(LEFT_KIB) << 10]);
        eventually("the writes finish", 10 * SOON, async || {
            session
                .shell("writer", "touch /tmp/go; sleep 5; test -e /tmp/done")
                .await
        })
        .await?;
        drop(ballast);
        until_healthy(world, "data").await?;
        session.ok("delete pod writer").await?;
        check_when_detached(world, "data").await
    });
}

/// As on a node that is itself a container.
#[test]
#[ignore = "needs cgroup v2 and CAP_SYS_RESOURCE; `.ci/extended vm` runs it"]
fn heavy_writes_under_a_shared_memory_limit_finish() {
    const LIMIT_BYTES: u64 = 256 << 20;
    with_volumes(&[HostKind::RunsPods], async |world: &mut World| {
        let (session, host) = (world.session(), world.ground.host("n1")?);
        let node = host.cgroups().pop().context("the host has no cgroup")?;
        std::fs::create_dir(node.join("member"))?;
        for pid in host.processes() {
            std::fs::write(node.join("member/cgroup.procs"), pid.to_string())?;
        }
        std::fs::write(node.join("memory.max"), LIMIT_BYTES.to_string())?;
        let read = |file: &str| std::fs::read_to_string(node.join(file));
        let unreserved = read("kubepods/memory.max")?;

        let mut writer = mounting(pod("writer", &[]), "data");
        let lines =
            "for n in 1 2 3; do (dd if=/dev/zero of=/data/$n bs=1M count=200 conv=fsync && touch /tmp/$n) & done
            sleep 1d";
        writer["spec"]["containers"][0]["command"] = json!(["sh", "-ec", lines]);
        session.apply(&[claim("data", "sized", "1Gi"), writer]).await?;
        session.ready("app=writer", 1).await?;
        ensure!(read("kubepods/memory.max")?.trim().parse::<u64>()? < LIMIT_BYTES);
        eventually("the writes finish", 10 * SOON, async || {
            session.shell("writer", "sleep 5; ls /tmp/1 /tmp/2 /tmp/3").await
        })
        .await?;
        let events = read("memory.events")?;
        ensure!(events.contains("oom_kill 0") && !events.contains("max 0"), "{events}");

        session.ok("delete pod writer").await?;
        eventually("the pods get the reserve back", SOON, async || {
            ensure!(read("kubepods/memory.max")? == unreserved);
            Ok(())
        })
        .await?;
        check_when_detached(world, "data").await
    });
}
