//! Operator actions that change one machine's place in the cluster, and then undo that.

use std::fs;

use anyhow::{Context, ensure};
use engenho_harness::web::Browser;

use super::hint;
use super::prediction::Prediction;
use super::workload::{self, HOST};
use super::world::{DEADLINE, World, until};
use crate::machine::{Machine, run};

/// Runs a command that takes a member's replica, and waits until it is gone.
async fn made_worker(world: &World, index: usize, command: &[&str]) -> anyhow::Result<()> {
    let (name, other) = (world.machines[index].name(), world.other_than(index)?);
    other.engenho(&[command, &[name]].concat()).await?;
    until(&format!("{name} is a worker"), async || {
        let status = other.member.status().await?;
        ensure!(
            status.names_of("worker").contains(&name) && status.transitions.is_empty(),
            "not yet"
        );
        Ok(())
    })
    .await
}

/// Drains a member and releases it.
pub(crate) async fn drain(world: &mut World, index: usize) -> anyhow::Result<()> {
    made_worker(world, index, &["drain"]).await?;
    release(world, index).await
}

async fn release(world: &mut World, index: usize) -> anyhow::Result<()> {
    let name = world.machines[index].name();
    world.other_than(index)?.engenho(&["release", name]).await?;
    // Roles have moved, and the snapshot knows only the old ones.
    world.snapshot = None;
    world.rotated.clear();
    // A fault may follow, and the cluster survives one only with its formation.
    world.settled().await.map(drop)
}

/// Changes a member's class to node, where it must not have the site's private key, and back.
pub(crate) async fn class(world: &mut World, index: usize) -> anyhow::Result<()> {
    made_worker(world, index, &["demote", "--worker"]).await?;
    let (machine, other) = (&world.machines[index], world.other_than(index)?);
    other.engenho(&["class", machine.name(), "node"]).await?;
    let key = world.site.key.lines().nth(1).context("the key is empty")?;
    until(
        "a secret leaked unless a member of the class node drops the site's key",
        async || {
            let (address, certificate) = ((machine.host.address, 443).into(), world.site.certificate.as_bytes());
            ensure!(
                Browser::connect_tls(address, HOST, certificate).await.is_err(),
                "it still serves the site"
            );
            let has_key = |path: &_| fs::read_to_string(path).is_ok_and(|text| text.contains(key));
            let kept = machine.disk.files().into_iter().find(has_key);
            ensure!(kept.is_none(), "it is in {kept:?}");
            Ok(())
        },
    )
    .await?;
    other.engenho(&["class", machine.name(), "control"]).await?;
    release(world, index).await
}

/// Runs `leave` or `expel`. The machine rejoins under its name and imports its images again, so neither those nor a
/// local-path volume need stop that.
async fn remove(on: &Machine, args: &[&str]) -> anyhow::Result<()> {
    let is_harmless = |error: &str| error.contains("(local-path)") || error.contains("engenho image pull");
    match on.engenho(args).await {
        Err(error) if is_harmless(&format!("{error:#}")) => on.engenho(&[args, &["--force"]].concat()).await,
        other => other,
    }
    .map(drop)
}

/// Expels a machine that is off. When it comes back, the operator follows its hint to join it again.
pub(crate) async fn expel(world: &mut World, index: usize) -> anyhow::Result<()> {
    let prediction = Prediction::of(world, index).await?;
    world.machines[index].power_off(&world.testbed).await?;
    prediction.compare(world, true).await?;
    let (name, other) = (world.machines[index].name(), world.other_than(index)?);
    until(&format!("{name} is reported as dead"), async || {
        let status = other.member.status().await?;
        let is_dead = status.member(name).is_some_and(|member| member.state == "dead");
        ensure!(is_dead && status.quorum && status.transitions.is_empty(), "not yet");
        Ok(())
    })
    .await?;
    remove(other, &["expel", name, "--disk-is-safe"]).await?;
    let machine = &mut world.machines[index];
    machine.power_on(&world.testbed)?;
    machine.member.up()?;
    let status = machine.member.exit(DEADLINE).await?;
    ensure!(!status.success(), "an expelled member exited without an error");
    hint::follow(machine, &machine.member.log_tail(3)).await?;
    rejoin(world, index).await
}

/// Leaves the cluster, deletes the member's data while a share is mounted in its data directory, and joins again.
pub(crate) async fn leave(world: &mut World, index: usize) -> anyhow::Result<()> {
    let share = world.root.join("share");
    let foreign = share.join("auto.elsewhere.20260101T000000.000Z.snapshot");
    fs::create_dir_all(&share)?;
    fs::write(&foreign, "another member's snapshot")?;
    let machine = &mut world.machines[index];
    remove(machine, &["leave"]).await?;
    machine.member.exit(DEADLINE).await?;
    let mount_point = machine.member.data_dir().join("snapshots");
    fs::create_dir_all(&mount_point)?;
    run(machine.command("mount").arg("--bind").args([&share, &mount_point]))?;
    let reset = machine.engenho(&["reset", "--data", "--yes"]).await;
    ensure!(
        foreign.exists(),
        "data was lost: `engenho reset --data` emptied a mounted share"
    );
    reset?;
    // The reset may have unmounted it.
    let _ = run(machine.command("umount").arg(&mount_point));
    rejoin(world, index).await
}

async fn rejoin(world: &mut World, index: usize) -> anyhow::Result<()> {
    world.settled().await?;
    let ticket = world.other_than(index)?.member.ticket(1).await?;
    let member = &mut world.machines[index].member;
    member.join(&ticket, false)?;
    member.ready(DEADLINE).await?;
    workload::import_images(world, index).await?;
    world.snapshot = None;
    world.rotated.clear();
    world.settled().await.map(drop)
}

/// Stops a member, removes its pods and images, and starts it again.
pub(crate) async fn reset(world: &mut World, index: usize) -> anyhow::Result<()> {
    let machine = &mut world.machines[index];
    machine.member.stop(DEADLINE).await?;
    machine.engenho(&["reset", "--yes", "--force"]).await?;
    machine.start().await?;
    workload::import_images(world, index).await
}
