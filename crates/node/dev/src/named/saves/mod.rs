//! `engenho dev save` and `engenho dev reset`.
//!
//! A save is a copy of the members' directories while nothing of the cluster runs, so it is of one moment. It is prepared
//! as a restore of a snapshot is: one voter continues in a new epoch, whose revisions are greater than all earlier ones,
//! and the others follow. A client that resumes a watch after a reset therefore gets 410, and lists again.

mod epoch;
mod files;
mod running;

use engenho_cli::output::{CommandError, Output, OutputFlag, print, print_json};
use rustix::process::Signal;

use self::files::Manifest;
pub(super) use self::files::{finish_reset, names};
use super::super::cluster_dir;
use super::store::{Named, Store};
use super::{launch, state, supervisor, to_json, update_contexts, warn};

/// Saves a locked cluster. A running one is stopped for the copy, and started again.
pub(super) async fn save(
    store: &Store,
    cluster: &Named,
    name: &str,
    may_replace: bool,
    timeout_s: u64,
    output: &OutputFlag,
) -> Result<(), CommandError> {
    if !may_replace && names(cluster).iter().any(|own| own == name) {
        return Err(CommandError::failed(
            format!("the cluster {} already has a save {name}", cluster.name),
            "choose another name, or add --replace",
        ));
    }
    if !cluster.record()?.is_created {
        return Err(cluster.not_running());
    }
    let was_running = cluster_dir::supervisor(&cluster.dir).is_some();
    let containers = match was_running {
        true => running::containers(cluster).await,
        false => running::Containers::new(),
    };
    supervisor::stop(cluster, Signal::TERM).await?;
    let saved = write(cluster, name, containers.clone()).await;
    let started = match was_running {
        true => resume(store, cluster, &containers, timeout_s).await,
        false => Ok(()),
    };
    if let (Err(_), Err(error)) = (&saved, &started) {
        error.report();
    }
    saved.map_err(|error| CommandError::from(error.context(format!("failed to save {name}"))))?;
    started.map_err(|error| CommandError {
        message: format!("saved {name}, but failed to start the cluster again: {}", error.message),
        ..error
    })?;
    let text = format!("saved the cluster {} as {name}", cluster.name);
    report(cluster, &text, true, output).await
}

async fn write(cluster: &Named, name: &str, containers: running::Containers) -> anyhow::Result<()> {
    finish_reset(cluster)?;
    let mut manifest = Manifest {
        members: cluster.record()?.settings.members(),
        layers: Default::default(),
        containers,
    };
    let written = async {
        let staging = files::stage_save(cluster, &mut manifest)?;
        epoch::prepare(&staging).await?;
        files::commit_save(cluster, name)
    };
    let written = written.await;
    files::empty_trash(&cluster.dir).unwrap_or_else(|error| warn(&error));
    written
}

/// Deletes a save of a locked cluster. Succeeds if there is none.
pub(super) async fn delete(cluster: &Named, name: &str, output: &OutputFlag) -> Result<(), CommandError> {
    let is_changed = files::delete(cluster, name)?;
    let text = match is_changed {
        true => format!("deleted the save {name} of the cluster {}", cluster.name),
        false => format!("the cluster {} has no save {name}", cluster.name),
    };
    report(cluster, &text, is_changed, output).await
}

/// Returns a locked cluster to a save, and starts it.
pub(super) async fn reset(
    store: &Store,
    cluster: &Named,
    name: &str,
    timeout_s: u64,
    output: &OutputFlag,
) -> Result<(), CommandError> {
    let all = names(cluster);
    if !all.iter().any(|own| own == name) {
        return Err(CommandError::failed(
            format!("the cluster {} has no save {name}", cluster.name),
            match all.is_empty() {
                true => format!("run `engenho dev save {name}` first, or pass --dev for another cluster"),
                false => format!("choose one of {}", all.join(", ")),
            },
        ));
    }
    // The cluster runs on until the copy is complete, so a full disk or a damaged save changes nothing.
    let manifest = files::stage_reset(cluster, name).map_err(|error| {
        files::empty_trash(&cluster.dir).unwrap_or_else(|error| warn(&error));
        error.context(format!("failed to copy the save {name}"))
    })?;
    // The data is not needed, so nothing has to stop gracefully.
    supervisor::stop(cluster, Signal::KILL).await?;
    files::commit_reset(cluster)?;
    let dir = cluster.dir.clone();
    let emptied = tokio::task::spawn_blocking(move || files::empty_trash(&dir));
    let started = resume(store, cluster, &manifest.containers, timeout_s).await;
    if let Ok(Err(error)) = emptied.await {
        warn(&error);
    }
    started?;
    let text = format!("reset the cluster {} to {name}", cluster.name);
    report(cluster, &text, true, output).await
}

/// Starts the cluster, and waits for the containers that ran before.
async fn resume(
    store: &Store,
    cluster: &Named,
    containers: &running::Containers,
    timeout_s: u64,
) -> Result<(), CommandError> {
    launch(store, cluster, timeout_s).await?;
    update_contexts(cluster)?;
    running::wait_for_restart(cluster, containers).await;
    Ok(())
}

async fn report(cluster: &Named, text: &str, is_changed: bool, output: &OutputFlag) -> Result<(), CommandError> {
    if output.output != Output::Json {
        return print(text);
    }
    let mut value = to_json(state::describe(cluster, false).await)?;
    value["changed"] = is_changed.into();
    print_json(&value)
}
