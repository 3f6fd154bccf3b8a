//! The tasks that the leader gives this node for the objects of `backup.engenho.io`.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use engenho_client::{Client, Payload, Selector, Watch, WatchEvent};
use engenho_replica_store::Store;
use engenho_volume_api::Volume;
use http::Method;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Service;
use super::state::Leftovers;
use crate::cluster::{TASK_ANNOTATION, TASKS_PATH};
use crate::relay::Purpose;
use crate::restore::populate::{self, Target};
use crate::task::{Access, Outcome, Reply, Step, Work};
use crate::{api, now_ms};

/// Delay after a failed request. The leader ends the attempts, by taking the task back.
const RETRY: Duration = Duration::from_secs(5);
/// Period of the search for the leftovers of restores.
const SWEEP: Duration = Duration::from_secs(600);
/// Time for the leader to create the Volume of an imported image.
const IMPORT_MS_MAX: u64 = 3_600_000;

impl Service {
    /// Runs the task that the Node's annotation names. A task that is taken back is stopped.
    pub(super) async fn run_tasks(&self) {
        let (sender, mut assigned) = watch::channel(None::<String>);
        let work = async {
            loop {
                Box::pin(self.remove_leftovers()).await;
                let task = assigned.borrow_and_update().clone();
                let run = async {
                    if let Some(name) = &task {
                        Box::pin(self.run_task(name)).await;
                    }
                    sleep(SWEEP).await;
                };
                tokio::select! {
                    () = run => {}
                    _ = assigned.changed() => {}
                }
            }
        };
        let task_of = |node: &Node| node.annotations().get(TASK_ANNOTATION).cloned();
        tokio::join!(Box::pin(self.follow_node(sender, task_of)), Box::pin(work));
    }

    /// Sends each change of what `read` finds in this member's Node.
    pub(super) async fn follow_node<T: Clone + Default + PartialEq>(
        &self,
        sender: watch::Sender<T>,
        read: fn(&Node) -> T,
    ) {
        // This is the kubelet's watch, so it costs no request.
        let own = Watch::new(Selector::name(&self.node.name)).paged();
        let mut events = self.node.client.all::<Node>().watch(own);
        loop {
            let found = match events.next().await {
                WatchEvent::Listed(list) => list.objects().last().as_ref().map(read).unwrap_or_default(),
                WatchEvent::Applied(node) => read(&node),
                WatchEvent::Deleted(_) => T::default(),
                WatchEvent::Failed(_) => continue,
            };
            sender.send_if_modified(|known| std::mem::replace(known, found.clone()) != found);
        }
    }

    async fn run_task(&self, name: &str) {
        let path = format!("{TASKS_PATH}/{}", engenho_controller_runtime::segment(name));
        let assignment = self.insist(Method::GET, &path, None).await;
        let outcome = match serde_json::from_slice(&assignment) {
            Ok(Reply::Assigned(assignment)) => Box::pin(self.carry_out(assignment.access, None, assignment.work)).await,
            Ok(Reply::Relayed(work)) if matches!(*work, Work::Backup { .. } | Work::Restore { .. }) => {
                Box::pin(self.carry_out(Access::default(), Some(name.to_owned()), *work)).await
            }
            Ok(Reply::Relayed(_)) => Ok(match self.delegate(Purpose::Task(name.to_owned())).await {
                Ok(report) => report.outcome,
                Err(error) => Outcome::unavailable(format!("{error:#}")),
            }),
            Ok(Reply::Impossible(reason)) => Err(anyhow!(reason)),
            // The error could quote a credential.
            Err(_) => Err(anyhow!(
                "node {} does not understand the task: upgrade it",
                self.node.name
            )),
        };
        let mut outcome = outcome.unwrap_or_else(|error| Outcome::failed(format!("{error:#}")));
        if let Some(error) = outcome.error.as_deref().map(with_field_names) {
            tracing::warn!(task = name, error, "failed to run a task of volume backups");
            outcome.error = Some(api::shorten(&self.without_destination(error)));
        }
        let body = Payload::Json(serde_json::json!(outcome).to_string());
        self.insist(Method::PUT, &path, Some(body)).await;
    }

    /// Returns a message without the destination's address, which is not a namespace's business.
    fn without_destination(&self, message: String) -> String {
        let config = self.backups.config.schedule.iter().map(|schedule| &schedule.repository);
        let locations = config.map(|config| config.location.trim_end_matches('/'));
        locations.fold(message, |text, location| text.replace(location, "<backup>"))
    }

    /// Repeats a request until it succeeds, and returns the response.
    async fn insist(&self, method: Method, path: &str, body: Option<Payload>) -> Vec<u8> {
        let mut failures = 0_u32;
        loop {
            let request = self.node.client.request(method.clone(), path, body.clone());
            match api::call("exchange a task of volume backups", request).await {
                Ok(response) => return response.to_vec(),
                Err(error) => {
                    failures = failures.saturating_add(1);
                    if failures > 2 && failures.is_power_of_two() {
                        tracing::warn!(error = %format!("{error:#}"), "failed to reach the API; retrying");
                    }
                }
            }
            sleep(RETRY).await;
        }
    }

    async fn carry_out(&self, access: Access, relayed: Option<String>, work: Work) -> Result<Outcome> {
        if let Some(refusal) = &self.backups.refusal {
            bail!("{refusal}");
        }
        let data_dir = &self.backups.data_dir;
        let timeout = self.backups.config.timeout;
        let mut destination = None;
        if relayed.is_none() && access.is_destination() {
            let Some(schedule) = &self.backups.config.schedule else {
                bail!("node {} has no backup destination: set `backup`", self.node.name);
            };
            destination = Some(schedule.repository.clone());
        }
        let mut step = Step {
            access,
            relayed,
            destination,
            work,
            writer: self.as_writer().await?,
            data_dir: data_dir.clone(),
            chosen: None,
        };
        let first = self.runner.run_step(&step, timeout).await?;
        let (Work::Restore { choice, target, .. }, Some(backup)) = (&step.work, &first.backup) else {
            return Ok(first);
        };
        if choice.snapshot.is_none() {
            let records = self.peers().await?.into_iter().flat_map(|peer| peer.records);
            let records = engenho_volume_api::backups::latest_by_claim(records.collect());
            if let Some(cause) = crate::restore::later_record(&records, backup) {
                bail!(
                    "{cause}: create the Restore again with the snapshotId {:.8}, or with another repository",
                    backup.id
                );
            }
            let here = (self.node.name.as_str(), data_dir.as_path(), self.node.inventory.clone());
            Box::pin(populate::refuse_newer_data(
                self.volume_reader(),
                here,
                &choice.source,
                backup,
            ))
            .await?;
        }
        let target = target.clone();
        let data_dir = data_dir.clone();
        let leftovers = spawn_blocking(move || {
            anyhow::Ok(Leftovers {
                work: target.work_directory(&data_dir)?,
                import: match &target {
                    Target::Image(spec) => Some(spec.persistent_volume.clone()),
                    Target::Directory { .. } => None,
                },
                directory: match target {
                    Target::Image(_) => None,
                    Target::Directory { path } => Some(path),
                },
                ended_ms: 0,
            })
        });
        let leftovers = leftovers.await??;
        self.with_state(|state| {
            state
                .leftovers
                .retain(|known| (&known.work, &known.import) != (&leftovers.work, &leftovers.import));
            state.leftovers.push(leftovers);
        });
        self.save().await?;
        step.chosen = first.backup;
        Ok(Outcome {
            warning: first.warning,
            ..self.runner.run_step(&step, timeout).await?
        })
    }

    /// Returns a client that lists Volumes and DeletedClaims as the kubelet, and Nodes and PersistentVolumes as the reader.
    fn volume_reader(&self) -> Client {
        let kubelet = self.node.client.clone();
        let reader = self.node.reader.clone();
        Client::new(move |request| {
            let is_volume = request.uri().path().split('/').nth(2) == Some(engenho_volume_api::GROUP);
            let client = if is_volume { kubelet.clone() } else { reader.clone() };
            async move { client.send(request).await }
        })
    }

    /// Removes the work directories of restores, and the imported images that no Volume is going to take.
    async fn remove_leftovers(&self) {
        let mut kept = Vec::new();
        let all = self.with_state(|state| state.leftovers.clone());
        if all.is_empty() {
            return;
        }
        for mut leftovers in all {
            match Box::pin(self.remove(&mut leftovers)).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(error = %format!("{error:#}"), "failed to remove the leftovers of a restore")
                }
            }
            kept.push(leftovers);
        }
        self.update(|state| state.leftovers = kept).await;
    }

    /// Returns whether a restored directory has yet to get its PersistentVolume.
    async fn awaits_volume(&self, leftovers: &Leftovers) -> Result<bool> {
        let Some(directory) = leftovers.directory.clone() else {
            return Ok(false);
        };
        let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let work = leftovers.work.clone();
        let is_placed = spawn_blocking(move || populate::is_placed(&work, &directory)).await?;
        Ok(is_placed && self.persistent_volume(&name).await?.is_none())
    }

    /// Returns false if something has to stay for now.
    async fn remove(&self, leftovers: &mut Leftovers) -> Result<bool> {
        if self.awaits_volume(leftovers).await? {
            return Ok(false);
        }
        let work = leftovers.work.clone();
        match spawn_blocking(move || std::fs::remove_dir_all(work)).await? {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let Some(name) = leftovers.import.clone() else {
            return Ok(true);
        };
        if leftovers.ended_ms == 0 {
            leftovers.ended_ms = now_ms();
        }
        let volumes = self.node.client.custom::<Volume>("");
        let is_unneeded = match api::call("read the Volume", volumes.get_opt(&name)).await? {
            Some(volume) => volume.is_populated(),
            None => now_ms().abs_diff(leftovers.ended_ms) > IMPORT_MS_MAX,
        };
        if is_unneeded {
            let store = Store::new(&self.directories().store);
            spawn_blocking(move || store.delete_import(&name)).await??;
        }
        Ok(is_unneeded)
    }
}

/// Replaces the member's S3 settings in an error, which a task ignores, with the fields of the BackupRepository.
fn with_field_names(error: &str) -> String {
    error
        .replace("AWS_CA_BUNDLE", "spec.s3.caBundle")
        .replace("--s3-endpoint", "spec.s3.endpoint")
        .replace("--s3-region", "spec.s3.region")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_fields_of_the_repository() {
        assert_eq!(
            with_field_names("set AWS_CA_BUNDLE; check --s3-endpoint and --s3-region"),
            "set spec.s3.caBundle; check spec.s3.endpoint and spec.s3.region"
        );
    }
}
