//! Move of adopted directories out of the source's directories. An interrupted move can be repeated.

use std::io::ErrorKind;

use anyhow::{Context, Result, anyhow, bail, ensure};
use engenho_apimachinery::json::text;
use engenho_mounts::local_path::{container_of, recreate_volume, saved_volume};
use foundation::failure::refused;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use crate::copy::{Meter, Source, Staging};
use crate::member::{Imported, Member};
use crate::plan::{apply, is_from_file, uninstaller_warning};
use crate::record::{Method, State, claim, name};
use crate::transfer::{Outcome, Pass, Stage};
use crate::{Progress, api};

/// Suffix of the original of a volume that was moved to another file system.
const RETIRED: &str = "moved";

/// Turns adopted volumes into ordinary local-path volumes: those named, or else those that an uninstaller would delete.
pub fn move_adopted<'a>(
    member: &'a Member,
    pass: &'a Pass,
    progress: Progress<'a>,
) -> BoxFuture<'a, Result<Vec<Outcome>>> {
    Box::pin(async move {
        if pass.stage != Stage::Finished {
            return Err(refused(
                "a move takes the data away from the source: run `engenho import finish` first, or import again with --copy-volumes",
            ));
        }
        let mut volumes = member.imported().await?;
        let live = volumes.len();
        // An interrupted move may have deleted the PV.
        for local in member.inventory.list(&[]) {
            if volumes.iter().all(|volume| volume.name() != local.name)
                && let Some(saved) = saved_volume(member.inventory.journal_file(&local.name), None).await?
            {
                volumes.extend(Imported::of(&json!(saved))?);
            }
        }
        let mut outcomes = Vec::new();
        for mut volume in pass.select(volumes.clone())? {
            let (mut meter, record) = (Meter::new(volume.title(), progress), &volume.record);
            let result = if record.method == Method::Copy
                && !record.state.is_ready()
                && !(member.holds(&volume) && record.destination.exists())
            {
                Err(anyhow!(
                    "only the source has its data: run `engenho import volumes` on {} before you uninstall",
                    record.node
                ))
            } else if record.method == Method::Copy || record.origin.path == record.destination {
                Ok(format!("already in {}", record.destination.display()))
            } else if pass.only.is_empty() && !record.is_moving && uninstaller_warning(record).is_none() {
                Ok(format!(
                    "left in {}, which no known uninstaller deletes: give its name to move it",
                    record.origin.path.display()
                ))
            } else if pass.only.is_empty() && member.node.is_some() && !member.holds(&volume) {
                Ok(format!("on another member: run the command on {} too", record.node))
            } else {
                let is_deleted = volumes[live..].iter().any(|saved| saved.name() == volume.name());
                Box::pin(move_one(member, &mut volume, is_deleted, &volumes, &mut meter)).await
            };
            outcomes.push(Outcome::new(&volume, &meter, result));
        }
        Ok(outcomes)
    })
}

/// `is_deleted` is true if an interrupted move has deleted the PV, which happens after the data has arrived.
async fn move_one(
    member: &Member,
    volume: &mut Imported,
    is_deleted: bool,
    all: &[Imported],
    meter: &mut Meter<'_>,
) -> Result<String> {
    let (old, new) = (volume.record.origin.path.clone(), volume.record.destination.clone());
    ensure!(
        member.holds(volume),
        "not moved: run the command on {}",
        volume.record.node
    );
    for other in all
        .iter()
        .filter(|other| member.holds(other) && other.name() != volume.name())
    {
        let path = other.record.directory();
        ensure!(
            !path.starts_with(&old) && !old.starts_with(path),
            "not moved, because it shares files with {}",
            other.title()
        );
    }
    require_unused(member, volume).await?;
    let resolved = old.canonicalize().ok();
    let staging = Staging::lock(&member.inventory, volume, resolved.as_deref())?;
    let has_arrived = new.is_dir() && (is_deleted || (!old.try_exists()? && was_moved(member, volume)));
    if !has_arrived {
        ensure!(
            old.is_dir(),
            "{} is missing: mount its disk, and repeat the command",
            old.display()
        );
        staging.require_unchanged(volume.record.fingerprint.as_deref())?;
        volume.record.is_moving = true;
        member.save(volume, State::Ready).await?;
        Box::pin(move_data(member, volume, &staging, meter)).await?;
    }
    let mut moved = volume.clone();
    let metadata = &volume.object["metadata"];
    moved.record.method = Method::Copy;
    moved.object["metadata"] =
        json!({"name": metadata["name"], "labels": metadata["labels"], "annotations": metadata["annotations"]});
    moved.object["status"] = Value::Null;
    // The provisioner would delete the data of a released volume at once.
    if matches!(text(&volume.object["status"]["phase"]), "Released" | "Failed") {
        moved.object["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    }
    apply(&mut moved.object, &moved.record);
    let (before, after) = (volume.typed()?, moved.typed()?);
    member.inventory.register(&after)?;
    let journal = member.inventory.journal_file(volume.name());
    if let Err(error) = Box::pin(recreate_volume(&member.client, &before, &after, journal)).await {
        bail!(
            "the data is in {}, but its PersistentVolume was not replaced ({error}): repeat the command",
            new.display()
        );
    }
    // The creation has made this command the manager of every field, with which the user's next apply could conflict.
    let managers = &volume.object["metadata"]["managedFields"];
    if is_from_file(&volume.object) {
        let path = format!("/api/v1/persistentvolumes/{}", volume.name());
        if managers.is_array()
            && let Err(error) = member
                .patch(&path, &json!({"metadata": {"managedFields": managers}}))
                .await
        {
            meter.say(&format!(
                "warning: {error:#}: a server-side apply of it may need --force-conflicts"
            ));
        }
        meter.say("its file still applies; update the path there before you create the volume from it again");
    }
    Ok(
        match [old.with_added_extension(RETIRED), old]
            .iter()
            .find(|left| left.exists())
        {
            Some(left) => format!("copied to {}; {} is no longer used", new.display(), left.display()),
            None => format!("moved to {}", new.display()),
        },
    )
}

/// Returns whether a move has made the destination. After the restore of a snapshot, only this machine knows.
fn was_moved(member: &Member, volume: &Imported) -> bool {
    let record = &volume.record;
    let mut known = member.inventory.list(&[]).into_iter();
    record.is_moving || (record.fingerprint.is_none() && known.any(|local| local.path == record.destination))
}

async fn move_data(member: &Member, volume: &mut Imported, staging: &Staging, meter: &mut Meter<'_>) -> Result<()> {
    let old = &volume.record.origin.path.clone();
    if !old.is_symlink() {
        match foundation::file::rename(old, &volume.record.destination) {
            Err(error) if matches!(error.kind(), ErrorKind::CrossesDevices | ErrorKind::ResourceBusy) => {}
            renamed => return renamed.with_context(|| format!("failed to move {}", old.display())),
        }
    }
    let mut source = Source::directory(old).await?;
    source.check(staging, meter).await?;
    staging.open()?;
    if let Some(change) = source.copy(staging, true, &mut None, meter).await? {
        bail!("not moved, because it is still being written ({change}): stop the writer, and repeat the command");
    }
    volume.record.fingerprint = Some(staging.fingerprint()?);
    member.save(volume, State::Ready).await?;
    staging.publish()?;
    // The PV of a restored snapshot must not lead to outdated data. A mount point cannot be renamed.
    if let Err(error) = foundation::file::rename(old, &old.with_added_extension(RETIRED)) {
        meter.say(&format!(
            "warning: failed to rename {} ({error}): unmount or remove it",
            old.display()
        ));
    }
    Ok(())
}

/// Refuses even a pending pod, whose kubelet may already have read the old path.
async fn require_unused(member: &Member, volume: &Imported) -> Result<()> {
    let mut user = container_of(&volume.record.origin.path).map(|pid| format!("process {pid}"));
    if let Some(claim) = claim(&volume.object) {
        let pods = format!(
            "namespaces/{}/pods",
            text(&volume.object["spec"]["claimRef"]["namespace"])
        );
        member
            .reader
            .each(&pods, &mut |pod| {
                let has_ended = matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
                if !has_ended && api::claims_of(pod).iter().any(|(_, used)| *used == claim) {
                    user = Some(format!("pod {}", name(pod)));
                }
            })
            .await?;
    }
    match user {
        Some(user) => bail!("not moved, because {user} uses it: stop its workload, and repeat the command"),
        None => Ok(()),
    }
}
