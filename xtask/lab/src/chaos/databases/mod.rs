//! `--backups`: backups of PostgreSQL and SQLite under load in each storage class, and the limit of local-path.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use engenho_harness::CliOutput;
use engenho_harness::volumes::{claim, mount_claim};
use serde_json::{Value, json};

use super::workload::create_all;
use super::world::{World, until};
use crate::host_programs::{Programs, number_after};
use crate::machine::Machine;

const NAMESPACE: &str = "default";
const CORE: &str = "/api/v1/namespaces/default";
const CLASSES: [&str; 3] = ["local-path", "sized", "replicated"];
const CLAIM_SIZE: &str = "400Mi";
/// A local-path class on the host's disk, which is larger than a machine's.
const ROOMY: &str = "roomy";
const SQLITE: &str = "/usr/bin/sqlite3";
const LOADS: [(&str, &str); 2] = [
    ("postgres", include_str!("postgres.sh")),
    ("sqlite", include_str!("sqlite.sh")),
];
/// The container and the line that show that each load has begun.
const STARTED: [(&str, &str); 3] = [
    ("postgres", "under load"),
    ("sqlite", "under load: delete"),
    ("sqlite", "under load: wal"),
];
const HOT_MIB_MIN: u64 = 256;

/// Makes and checks `count` backups in each class. Then doubles a changing file, up to `hot_mib_max`, until its backup fails.
pub(crate) async fn play(world: &mut World, programs: &Programs, count: u32, hot_mib_max: u64) -> anyhow::Result<()> {
    ensure!(Path::new(SQLITE).exists(), "{SQLITE} not found; install it");
    world.writer.stop();
    world.form().await.context("failed to set up the cluster")?;
    fs::write(world.root.join("passphrase"), super::backups::PASSPHRASE)?;
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": ROOMY},
        "provisioner": "rancher.io/local-path", "volumeBindingMode": "WaitForFirstConsumer",
        "parameters": {"nodePath": world.root.join(ROOMY)}});
    world.create("/apis/storage.k8s.io/v1/storageclasses", &class).await?;
    let mut pauses = Vec::new();
    for class in CLASSES {
        let played = Box::pin(back_up_databases(world, programs, class, count)).await;
        played.with_context(|| format!("in the class {class}"))?;
        pauses.extend(pauses_ms(world, class).await?);
    }
    pauses.sort_by(f64::total_cmp);
    let longest = pauses.last().context("no backup paused the databases")?;
    let limit = Box::pin(find_limit(world, programs, hot_mib_max)).await?;
    println!(
        "{count} backups in each class are clean; {} pauses, median {} ms, longest {longest} ms; one changing file: {limit}",
        pauses.len(),
        pauses[pauses.len() / 2]
    );
    Ok(())
}

async fn back_up_databases(world: &World, programs: &Programs, class: &str, count: u32) -> anyhow::Result<()> {
    create_all(world, NAMESPACE, &[claim(class, class, CLAIM_SIZE)]).await?;
    start(world, class, programs.pod_spec(&LOADS)).await?;
    for (container, line) in STARTED {
        await_line(world, class, container, line).await?;
    }
    let mut before = vec![0; STARTED.len()];
    for number in 1..=count {
        let (machine, output) = back_up(world, class).await?;
        output.ok().with_context(|| format!("backup {number} failed"))?;
        let copy = format!("{class}-{number}");
        create_all(world, NAMESPACE, &[claim(&copy, ROOMY, CLAIM_SIZE)]).await?;
        let line = format!("restore {NAMESPACE}/{copy} --from {NAMESPACE}/{class}");
        volume(world, machine, &line).await?.ok()?;
        let commits = check(world, programs, &copy).await?;
        println!("{class}: backup {number} is clean, with {commits:?} commits");
        ensure!(
            commits.len() == before.len() && commits.iter().zip(&before).all(|(now, before)| now > before),
            "the backup is stale, or a load has stopped: the one before had {before:?} commits"
        );
        before = commits;
    }
    world.delete(&format!("{CORE}/pods/{class}")).await
}

/// Starts a pod with the claim of the same name in `/data`.
async fn start(world: &World, name: &str, mut spec: Value) -> anyhow::Result<()> {
    mount_claim(&mut spec, name, "/data");
    spec["restartPolicy"] = "Never".into();
    // A best-effort pod would starve on a busy machine.
    for container in spec["containers"].as_array_mut().into_iter().flatten() {
        container["resources"]["requests"]["cpu"] = "100m".into();
    }
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    create_all(world, NAMESPACE, &[pod]).await
}

async fn log(world: &World, pod: &str, container: &str) -> anyhow::Result<String> {
    let path = format!("{CORE}/pods/{pod}/log?container={container}");
    let reply = world.api()?.get(&path).await?.want(200)?;
    Ok(String::from_utf8_lossy(&reply.body).into_owned())
}

async fn await_line(world: &World, pod: &str, container: &str, line: &str) -> anyhow::Result<()> {
    until(&format!("{container} of pod {pod} prints {line:?}"), async || {
        let log = log(world, pod, container).await?;
        ensure!(log.lines().any(|printed| printed == line), "{log}");
        Ok(())
    })
    .await
}

async fn volume(world: &World, machine: &Machine, line: &str) -> anyhow::Result<CliOutput> {
    let repository = format!("--repository={}", world.root.join("repository").display());
    let passphrase = format!("--passphrase-file={}", world.root.join("passphrase").display());
    let mut arguments = vec!["volume"];
    arguments.extend(line.split(' ').chain([repository.as_str(), passphrase.as_str()]));
    machine.try_engenho(&arguments).await
}

/// Backs up a claim on the node of the pod with its name, or on the one that this node names.
async fn back_up<'a>(world: &'a World, name: &str) -> anyhow::Result<(&'a Machine, CliOutput)> {
    let pod = world.get(&format!("{CORE}/pods/{name}")).await?;
    let line = format!("backup {NAMESPACE}/{name}");
    let machines = &world.machines;
    let own = machines
        .iter()
        .find(|machine| pod["spec"]["nodeName"] == machine.name());
    let own = own.context("the pod has no node")?;
    let output = volume(world, own, &line).await?;
    let is_named = |machine: &&Machine| output.stderr.contains(&format!("node {} backs up", machine.name()));
    match machines.iter().find(is_named) {
        Some(other) => Ok((other, volume(world, other, &line).await?)),
        None => Ok((own, output)),
    }
}

/// Checks the databases in a restored claim, and returns their numbers of commits.
async fn check(world: &World, programs: &Programs, name: &str) -> anyhow::Result<Vec<u64>> {
    start(world, name, programs.pod_spec(&[("check", include_str!("check.sh"))])).await?;
    let path = format!("{CORE}/pods/{name}");
    let is_clean = until("the check ends", async || {
        let pod = world.get(&path).await?;
        match pod["status"]["phase"].as_str() {
            Some("Succeeded") => Ok(true),
            Some("Failed") => Ok(false),
            _ => bail!("{}", pod["status"]),
        }
    })
    .await?;
    let log = log(world, name, "check").await?;
    ensure!(is_clean, "a database in {name} is damaged:\n{log}");
    world.delete(&path).await?;
    world.delete(&format!("{CORE}/persistentvolumeclaims/{name}")).await?;
    let commits = log.lines().rev().find_map(|line| {
        let numbers = line.split(' ').map(|word| word.parse().ok());
        numbers.collect::<Option<Vec<u64>>>()
    });
    commits.with_context(|| format!("the check printed no numbers:\n{log}"))
}

/// Returns the pauses in a claim's Events.
async fn pauses_ms(world: &World, name: &str) -> anyhow::Result<Vec<f64>> {
    let path = format!("{CORE}/events?fieldSelector=involvedObject.name%3D{name},reason%3DBackupCompleted");
    let events = world.get(&path).await?;
    let events = events["items"].as_array().into_iter().flatten();
    let pauses = events.filter_map(|event| number_after(event["message"].as_str()?, "paused for"));
    Ok(pauses.collect())
}

/// Returns the pause for each size of a file that keeps changing, and the size at which the backup is refused.
async fn find_limit(world: &World, programs: &Programs, mib_max: u64) -> anyhow::Result<String> {
    let mut results = Vec::new();
    let mut mib = HOT_MIB_MIN;
    while mib <= mib_max {
        let name = format!("hot-{mib}");
        let script = format!(
            "trap 'rm /data/file; exit' TERM; /usr/bin/yes | /usr/bin/head -c {mib}M >/data/file; echo under load
            while /usr/bin/sleep 0.01; do echo $((count += 1)) 1<>/data/file; done"
        );
        create_all(world, NAMESPACE, &[claim(&name, ROOMY, &format!("{}Mi", mib + 1))]).await?;
        start(world, &name, programs.pod_spec(&[("writer", &script)])).await?;
        await_line(world, &name, "writer", "under load").await?;
        let (_, output) = back_up(world, &name).await?;
        world.delete(&format!("{CORE}/pods/{name}")).await?;
        world.delete(&format!("{CORE}/persistentvolumeclaims/{name}")).await?;
        if output.stderr.contains("--storage-class sized") {
            let cause = output.stderr.lines().next().unwrap_or_default();
            results.push(format!("{mib} MiB is refused ({cause})"));
            return Ok(results.join(", "));
        }
        output.ok()?;
        let pause = pauses_ms(world, &name).await?.pop().unwrap_or_default();
        println!("a changing file of {mib} MiB: paused for {pause} ms");
        results.push(format!("{mib} MiB pauses {pause} ms"));
        mib *= 2;
    }
    results.push("no size was refused".to_owned());
    Ok(results.join(", "))
}
