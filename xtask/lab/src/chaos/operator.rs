//! Operator actions that keep the membership: snapshots, restores, rotations, revocations, restarts and upgrades.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};

use super::plan::Step;
use super::world::{DEADLINE, World, until};
use super::{addon, hint, workload};

/// A snapshot that the operator saved.
pub(crate) struct Snapshot {
    path: String,
    passphrase_file: String,
    /// Index of the machine that saved it.
    machine: usize,
    /// Number of Secrets that were acknowledged before it.
    secrets: usize,
    /// True if it has keys that a later rotation replaced.
    has_old_keys: bool,
}

/// A user's kubeconfig.
pub(crate) struct Kubeconfig {
    pub user: String,
    pub path: PathBuf,
}

/// Saves a snapshot outside the cluster's machines.
pub(crate) async fn snapshot(world: &mut World, step: &Step) -> anyhow::Result<()> {
    let file = |name: &str| world.root.join(name).display().to_string();
    let saved = Snapshot {
        path: file("cluster.snapshot"),
        passphrase_file: file("own.passphrase"),
        machine: world.replicas(step.machine).await?[0],
        secrets: world.writer.record().secrets.len(),
        has_old_keys: false,
    };
    fs::write(&saved.passphrase_file, "correct horse battery staple\n")?;
    let save = [
        "snapshot",
        "save",
        &saved.path,
        "--passphrase-file",
        &saved.passphrase_file,
    ];
    world.machines[saved.machine].engenho(&save).await?;
    world.snapshot = Some(saved);
    Ok(())
}

/// Restores the last snapshot in place, as the manual and the command's hint say. The snapshot lacks a claim, a
/// revocation and an add-on edit, none of which may be lost.
pub(crate) async fn restore(world: &mut World, step: &Step) -> anyhow::Result<()> {
    let kubeconfig = issue(world).await?;
    if world.snapshot.is_none() {
        snapshot(world, step).await?;
    }
    let saved = world.snapshot.take().context("no snapshot")?;
    revoke_issued(world, kubeconfig).await?;
    let database = workload::add_database(world).await?;
    addon::edit(
        world,
        &Step {
            machine: saved.machine,
            variant: 4,
            ..*step
        },
    )
    .await?;
    addon::is_applied(world).await?;

    for machine in &mut world.machines {
        machine.member.stop(DEADLINE).await?;
    }
    let machine = &mut world.machines[saved.machine];
    let restore = [
        "snapshot",
        "restore",
        &saved.path,
        "--passphrase-file",
        &saved.passphrase_file,
        "--yes",
    ];
    let refusal = machine.try_engenho(&restore).await?.refused(4)?;
    let flags = hint::follow(machine, &refusal).await?;
    machine.engenho(&[&restore[..], &flags].concat()).await?;
    world.writer.update(|record| {
        record.secrets.truncate(saved.secrets);
        let forgotten = record.databases.iter_mut().filter(|other| other.name == database);
        forgotten.for_each(|database| database.is_served = false);
    });
    let restored = SystemTime::now();
    machine.start().await?;
    let epoch = machine.member.status().await?.epoch;
    for machine in world.machines.iter_mut().filter(|machine| !machine.member.is_running()) {
        machine.start().await?;
        until(&format!("{} follows the restored member", machine.name()), async || {
            ensure!(machine.member.status().await?.epoch == epoch, "it is in the old epoch");
            Ok(())
        })
        .await?;
    }
    world.settled().await?;
    world.rotated.clear();
    match saved.has_old_keys {
        true => finish_rotation(world, restored).await?,
        false => world.keep_passphrase().await?,
    }
    addon::recover_after_restore(world).await?;
    super::backups::take_over(world).await?;
    Ok(())
}

/// Starts a rotation. [`finish_rotation`] waits for its end.
pub(crate) async fn rotate(world: &mut World, step: &Step) -> anyhow::Result<()> {
    let keys: &[&str] = match step.variant % 2 {
        0 => &["encryption-key"],
        _ => &["all", "--now"],
    };
    let replicas = world.replicas(step.machine).await?;
    let output = world.machines[replicas[0]]
        .try_engenho(&[&["rotate", "--yes"], keys].concat())
        .await?;
    // A live member whose disk hangs cannot store the new keys, and its fault lasts until this command ends.
    let faulty = world.faulty.map(|index| world.machines[index].name());
    let blocked = faulty.map(|name| format!("the key rotation is still waiting for {name}\n"));
    if !blocked.is_some_and(|blocked| output.stderr.contains(&blocked)) {
        output.ok().context("`engenho rotate` failed")?;
    }
    world.rotated = replicas;
    world.snapshot.iter_mut().for_each(|saved| saved.has_old_keys = true);
    Ok(())
}

/// Waits until a rotation has dropped the old keys after `started`, and saves the new passphrase as the command says.
pub(crate) async fn finish_rotation(world: &World, started: SystemTime) -> anyhow::Result<()> {
    let started_ms = u64::try_from(started.duration_since(UNIX_EPOCH)?.as_millis())?;
    world.settled().await?;
    until("the rotation is complete", async || {
        for index in world.replicas(0).await? {
            let keys = world.machines[index].json(&["keys", "status"]).await?;
            ensure!(keys["rotation"]["phase"] == "dropped", "{keys}");
            ensure!(keys["rotation"]["sinceMs"].as_u64() >= Some(started_ms), "{keys}");
            ensure!(keys["behind"].as_array().is_some_and(Vec::is_empty), "{keys}");
        }
        Ok(())
    })
    .await?;
    world.keep_passphrase().await
}

/// Issues a kubeconfig and revokes it.
pub(crate) async fn revoke(world: &mut World) -> anyhow::Result<()> {
    let kubeconfig = issue(world).await?;
    revoke_issued(world, kubeconfig).await
}

async fn issue(world: &World) -> anyhow::Result<Kubeconfig> {
    let user = world.unique("user");
    let path = world.root.join(&user).with_extension("kubeconfig");
    let issue = ["kubeconfig", "--user", &user, "--out", &path.to_string_lossy()];
    world.any()?.engenho(&issue).await?;
    Ok(Kubeconfig { user, path })
}

async fn revoke_issued(world: &mut World, kubeconfig: Kubeconfig) -> anyhow::Result<()> {
    let listed = world.any()?.json(&["kubeconfig", "list"]).await?;
    let mut rows = listed.as_array().into_iter().flatten();
    let row = rows.find(|row| row.to_string().contains(&format!("\"{}\"", kubeconfig.user)));
    let id = row.and_then(|row| row["id"].as_str());
    let id = id.with_context(|| format!("the kubeconfig of {} is not listed: {listed}", kubeconfig.user))?;
    world.any()?.engenho(&["kubeconfig", "revoke", id]).await?;
    world.revoked.push(kubeconfig);
    Ok(())
}

/// Restarts the members one at a time. Nothing goes wrong in that, so none may log an error.
pub(crate) async fn restart(world: &mut World) -> anyhow::Result<()> {
    let lengths: Vec<usize> = world
        .machines
        .iter()
        .map(|machine| machine.log().lines().count())
        .collect();
    for index in 0..world.machines.len() {
        world.machines[index].member.stop(DEADLINE).await?;
        world.machines[index].start().await?;
        world.settled().await?;
    }
    for (machine, length) in world.machines.iter().zip(lengths) {
        let log = machine.log();
        let error = log.lines().skip(length).find(|line| line.contains(" ERROR "));
        ensure!(
            error.is_none(),
            "{} logged an error in a clean restart: {error:?}",
            machine.name()
        );
    }
    Ok(())
}

/// Runs the previous release on one member until the cluster has settled, then the current binary again.
pub(crate) async fn roll_back(world: &mut World, step: &Step) -> anyhow::Result<()> {
    // The flag matters only to a new cluster, and the previous release may not know it.
    let flags = &mut world.machines[step.machine].member.flags;
    flags.retain(|flag| !flag.starts_with("--format-level="));
    for binary in world.previous.clone().into_iter().chain([world.binary.clone()]) {
        let machine = &mut world.machines[step.machine];
        machine.member.stop(DEADLINE).await?;
        machine.install(&binary)?;
        machine.start().await?;
        world.settled().await?;
    }
    Ok(())
}

/// Replaces the previous release on each member in turn, and finalizes the upgrade. That ends the rollbacks.
pub(crate) async fn upgrade_from_previous(world: &mut World) -> anyhow::Result<()> {
    for index in 0..world.machines.len() {
        let machine = &mut world.machines[index];
        machine.member.stop(DEADLINE).await?;
        machine.install(&world.binary)?;
        machine.start().await?;
        world.settled().await?;
    }
    world.previous = None;
    until("the upgrade is finalized", async || {
        world.any()?.engenho(&["upgrade", "finalize", "--yes"]).await.map(drop)
    })
    .await
}

/// Rolls out a copy of the binary that has another hash.
pub(crate) async fn upgrade(world: &mut World, step: &Step) -> anyhow::Result<()> {
    let new = world.root.join("upgraded.engenho");
    fs::copy(&world.binary, &new)?;
    let suffix = world.unique("upgrade");
    fs::OpenOptions::new()
        .append(true)
        .open(&new)?
        .write_all(suffix.as_bytes())?;
    let machine = &world.machines[step.machine];
    machine.engenho(&["upgrade", &new.to_string_lossy(), "--yes"]).await?;
    Ok(fs::remove_file(new)?)
}
