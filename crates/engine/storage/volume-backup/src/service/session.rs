//! The server of backup sessions: pre hooks, the client's transfer, post hooks, and the record of the result.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_restic::Pause;
use engenho_volume_api::backups::LastBackup;
use foundation::task;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::exec::HookFailure;
use super::volumes::{Held, Storage};
use super::{PERIOD, Service};
use crate::ClaimName;
use crate::catalog::Source;
use crate::fault::Fault;
use crate::hooks::{Hook, Hooks};
use crate::protocol::{
    self, Answer, Data, Grant, LINE_BYTES_MAX, Progress, QUEUE_DEADLINE, Request, SOCKET_NAME, Verdict,
};

const SESSIONS_MAX: usize = 64;
const BEGIN_DEADLINE: Duration = Duration::from_secs(30);
/// Time for post hooks when the member stops. Unfinished ones run again at the next start.
const STOP_DEADLINE: Duration = Duration::from_secs(3);

pub(super) type Connection = BufReader<UnixStream>;

pub(super) async fn receive<T: DeserializeOwned>(connection: &mut Connection) -> Result<T> {
    let mut line = String::new();
    connection.take(LINE_BYTES_MAX).read_line(&mut line).await?;
    protocol::decode(&line)
}

pub(super) fn reply(result: Result<impl serde::Serialize>) -> Result<Vec<u8>> {
    protocol::encode(&result.map_err(|error| Fault::from(&error)))
}

fn is_trusted(stream: &UnixStream) -> bool {
    let own = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|peer| [0, own].contains(&peer.uid()))
}

async fn generation(directory: &Path) -> Result<String> {
    let directory = directory.to_owned();
    spawn_blocking(move || protocol::generation(&directory)).await?
}

impl Service {
    /// Serves the socket until the member stops.
    pub(super) async fn listen(self: &Arc<Self>) {
        let mut sessions = JoinSet::new();
        while let Some(Err(error)) = self.stop.run_until_cancelled(self.accept(&mut sessions)).await {
            tracing::warn!(%error, "failed to serve the volume backup socket; retrying");
            self.stop.run_until_cancelled(sleep(PERIOD)).await;
        }
        let _ = std::fs::remove_file(self.backups.data_dir.join(SOCKET_NAME));
        let _ = timeout(STOP_DEADLINE, async { while sessions.join_next().await.is_some() {} }).await;
    }

    async fn accept(self: &Arc<Self>, sessions: &mut JoinSet<()>) -> std::io::Result<()> {
        let (listener, _) = foundation::unix_socket::bind(&self.backups.data_dir, SOCKET_NAME).await?;
        loop {
            let (stream, _) = listener.accept().await?;
            // Finished sessions count until they are joined, and are joined first.
            if sessions.len() >= SESSIONS_MAX {
                sessions.join_next().await;
            }
            if is_trusted(&stream) {
                task::isolated("volume backup session", Arc::clone(self).serve(stream)).spawn_in(sessions);
            }
        }
    }

    pub(super) async fn serve(self: Arc<Self>, stream: UnixStream) {
        let mut connection = BufReader::new(stream);
        let line = match timeout(BEGIN_DEADLINE, receive(&mut connection)).await {
            Ok(Ok(Request::List(Some(claim)))) => reply(
                Box::pin(self.find_own(&claim, false))
                    .await
                    .map(|(held, _)| [held.claim]),
            ),
            Ok(Ok(Request::List(None))) => reply(Box::pin(self.own_claims()).await),
            Ok(Ok(Request::Begin { claim, is_scheduled })) => {
                reply(Box::pin(self.session(&mut connection, claim, is_scheduled)).await)
            }
            Ok(Ok(Request::Expect(location))) => reply(Box::pin(self.expected(&location)).await),
            Ok(Ok(Request::Writer)) => reply(Box::pin(self.as_writer()).await),
            Ok(Ok(Request::Use(identity))) => reply(Box::pin(self.unless_refused(self.remember(identity))).await),
            Ok(Ok(Request::Checked(findings))) => {
                let is_own = self.is_scheduled_at(&findings.location);
                let update = self.update(|state| state.add_findings(&self.node.cluster, is_own, findings));
                reply(Box::pin(self.unless_refused(update)).await)
            }
            Ok(Ok(Request::Repository)) => {
                let schedule = self.backups.config.schedule.as_ref();
                reply(Ok(schedule.map(|schedule| &schedule.repository)))
            }
            Ok(Ok(Request::Forgotten { ids, remaining })) => {
                let update = self.update(|state| state.forget(&ids, remaining));
                let result = Box::pin(self.unless_refused(update)).await;
                reply(result.map(|()| &self.node.name))
            }
            Ok(Ok(Request::Damaged)) => reply(Box::pin(self.known_damage()).await),
            Ok(Ok(Request::IsBusy(namespace))) => reply(Ok(self.namespace_lock(&namespace).try_lock().is_err())),
            Ok(Ok(Request::Relay(purpose))) => {
                let forwarding = Box::pin(self.forward(&mut connection, *purpose));
                if let Some(Err(error)) = self.stop.run_until_cancelled(forwarding).await {
                    tracing::info!(error = %format!("{error:#}"), "failed to end a session of the backup relay");
                }
                return;
            }
            Ok(Err(error)) => reply(Err::<(), _>(error)),
            Err(_) => return,
        };
        if let Ok(line) = line {
            let _ = timeout(BEGIN_DEADLINE, connection.write_all(&line)).await;
        }
    }

    /// Changes the state, unless its file must be left alone.
    async fn unless_refused<T>(&self, change: impl Future<Output = T>) -> Result<T> {
        match &self.backups.refusal {
            Some(refusal) => bail!("{refusal}"),
            None => Ok(change.await),
        }
    }

    async fn session(&self, connection: &mut Connection, claim: ClaimName, is_scheduled: bool) -> Result<Verdict> {
        if let Some(refusal) = &self.backups.refusal {
            bail!("{refusal}");
        }
        let queued = timeout(QUEUE_DEADLINE, self.namespace_lock(&claim.namespace).lock_owned());
        let _lock = tokio::select! {
            lock = queued => lock.context("another backup in this namespace is still running: try again later")?,
            _ = connection.fill_buf() => bail!("the backup was interrupted"),
        };
        let (held, source) = self.find_own(&claim, is_scheduled).await?;
        self.run_post_hooks(&claim.namespace).await;

        let mut failures = Vec::new();
        let transfer = Box::pin(self.transfer(connection, &held, source.clone(), &mut failures));
        let transferred = self.stop.run_until_cancelled(transfer).await;
        failures.extend(self.run_post_hooks(&claim.namespace).await);
        if let Storage::Replica(volume) = &held.storage {
            self.drop_snapshot(volume.name()).await;
        }
        let result = transferred.context("the member is stopping: run the backup again once it has started")?;

        let (source, mut verdict) = (&source, Verdict::default());
        for failure in failures {
            self.events(source)
                .record("Warning", "BackupHookFailed", &failure.message)
                .await;
            match failure.hook.is_required {
                true => verdict.error = Some(failure.message),
                false => verdict.warnings.push(failure.message),
            }
        }
        let failure = match &result {
            Ok((last, paused)) => {
                self.record(&source.volume, &claim.to_string(), Ok(last.clone())).await;
                let mut message = format!(
                    "Saved backup {:.8} of {}",
                    last.id,
                    foundation::human::bytes(last.bytes)
                );
                if !paused.is_zero() {
                    message.push_str(&format!("; its pods were paused for {} ms", paused.as_millis()));
                }
                self.events(source).record("Normal", "BackupCompleted", &message).await;
                verdict.error.clone()
            }
            Err(error) => Some(format!("{error:#}")),
        };
        // The schedule records the failures of its jobs, including those outside a session.
        if !is_scheduled && let Some(reason) = failure {
            self.record_failure(source, reason).await;
        }
        result.map(|_| verdict)
    }

    /// Runs the pre hooks and waits for the client's transfer. The caller runs the post hooks, whatever the result.
    /// Also returns the time for which pods were paused.
    async fn transfer(
        &self,
        connection: &mut Connection,
        held: &Held,
        mut source: Source,
        failures: &mut Vec<HookFailure>,
    ) -> Result<(LastBackup, Duration)> {
        match &held.storage {
            Storage::Directory(directory) => {
                let (inventory, volume) = (self.node.inventory.clone(), held.volume.clone());
                let _restores_excluded = spawn_blocking(move || inventory.lock_for_backup(&volume)).await??;
                source.generation = generation(directory).await?;
                let mut skipped = Vec::new();
                for node in Box::pin(self.sharing_nodes(held)).await? {
                    let cause = "is not in charge of the shared volume";
                    skipped.extend(self.skip_hooks(&source, &node, cause, failures).await?);
                }
                self.run_pre_hooks(&source, true, failures).await?;
                failures.append(&mut skipped);
                let data = std::future::ready(Ok(Data::Directory(directory.clone())));
                let saved = Box::pin(self.grant(connection, held, &source, data)).await?;
                // A volume that was being removed looks like one with few files.
                let is_released = matches!(self.bound(held).await, Ok(None));
                let is_same = generation(directory).await? == source.generation;
                ensure!(
                    is_same && !is_released,
                    "the volume was deleted or replaced during the backup"
                );
                Ok(saved)
            }
            Storage::Replica(volume) => {
                source.generation = volume.name().to_owned();
                let mut skipped = Vec::new();
                if let Some(node) = &volume.spec.attached_node
                    && *node != self.node.name
                {
                    let cause = "has no replica in sync or no schedule";
                    skipped = self.skip_hooks(&source, node, cause, failures).await?;
                }
                self.run_pre_hooks(&source, false, failures).await?;
                failures.append(&mut skipped);
                self.take_snapshot(volume.name(), held.volume.clone()).await?;
                failures.extend(self.run_post_hooks(&held.claim.namespace).await);
                let image = async {
                    let path = self.snapshot_image(volume.name()).await?;
                    Ok(Data::Image {
                        path,
                        fs_type: volume.spec.fs_type.clone(),
                    })
                };
                let saved = Box::pin(self.grant(connection, held, &source, Box::pin(image))).await;
                if volume.allows_layers() && volume.spec.fs_type.is_some() {
                    self.check_snapshot(volume.name()).await?;
                }
                saved
            }
        }
    }

    /// Hands the data to the client once it is ready, pauses the pods when it asks, and waits for the outcome.
    async fn grant(
        &self,
        connection: &mut Connection,
        held: &Held,
        source: &Source,
        data: impl Future<Output = Result<Data>>,
    ) -> Result<(LastBackup, Duration)> {
        let exchange = async {
            let data = tokio::select! {
                data = data => data?,
                _ = connection.fill_buf() => bail!("the backup was interrupted"),
            };
            let pause_max = self.backups.config.pause_max;
            let source = source.clone();
            connection
                .write_all(&reply(Ok(Grant {
                    source,
                    data,
                    pause_max,
                }))?)
                .await?;
            let mut paused = Duration::ZERO;
            loop {
                match receive(connection).await? {
                    Progress::Pause => {
                        let limit = pause_max.saturating_sub(paused);
                        paused += Box::pin(self.serve_pause(connection, held, limit)).await?;
                    }
                    Progress::Resume => bail!("{}", protocol::UNDECODABLE),
                    Progress::Done(outcome) => return Ok((outcome.map_err(anyhow::Error::msg)?, paused)),
                }
            }
        };
        let Ok(saved) = timeout(self.backups.config.timeout, exchange).await else {
            bail!("the backup timed out: raise the member's --volume-backup-timeout");
        };
        saved
    }

    /// Pauses the pods until the client's next message, its end, or the limit. Returns the length of the pause.
    async fn serve_pause(&self, connection: &mut Connection, held: &Held, limit: Duration) -> Result<Duration> {
        let paused = self.pause(held, limit).await?;
        connection.write_all(&reply(Ok(Answer::Paused(paused.left)))?).await?;
        let is_in_time = timeout(paused.left, connection.fill_buf()).await.is_ok();
        let (course, length) = paused.end().await?;
        let Progress::Resume = receive(connection).await? else {
            bail!("the backup was interrupted");
        };
        let course = if is_in_time { course } else { Pause::Expired };
        connection.write_all(&reply(Ok(Answer::Resumed(course)))?).await?;
        Ok(length)
    }

    /// Returns the hooks of the claim's pods on a node.
    pub(super) async fn hooks(&self, source: &Source, node: &str) -> Result<Hooks> {
        let hooks = Hooks::of(&self.pods(&source.claim.namespace, node).await?, &source.claim.name);
        if let Err(error) = &hooks {
            self.events(source)
                .record("Warning", "BackupHookFailed", &format!("{error:#}"))
                .await;
        }
        hooks
    }

    /// Counts the pre hooks of the claim's pods on another node as failed, so that a required one prevents the backup.
    /// Returns the failures of their post hooks, which do not.
    async fn skip_hooks(
        &self,
        source: &Source,
        node: &str,
        cause: &str,
        failures: &mut Vec<HookFailure>,
    ) -> Result<Vec<HookFailure>> {
        let Hooks { pre, post } = self.hooks(source, node).await?;
        let failure = |hook| HookFailure::remote(hook, node, cause);
        failures.extend(pre.into_iter().map(failure));
        if let Some(failure) = failures.iter().find(|failure| failure.hook.is_required) {
            bail!(
                "{}: move the pod to node {}, or set the hook's on-error to Continue",
                failure.message,
                self.node.name
            );
        }
        Ok(post.into_iter().map(failure).collect())
    }

    /// Saves the post hooks, and then runs the pre hooks.
    async fn run_pre_hooks(&self, source: &Source, is_directory: bool, failures: &mut Vec<HookFailure>) -> Result<()> {
        let claim = &source.claim;
        let Hooks { mut pre, mut post } = self.hooks(source, &self.node.name).await?;
        if pre.iter().chain(&post).any(Hook::freezes) {
            let held = self.directories_held().await?;
            let directories = held.iter().filter(|held| held.claim.namespace == claim.namespace);
            let directories = Vec::from_iter(directories.map(|held| held.claim.name.as_str()));
            let pods = self.pods(&claim.namespace, &self.node.name).await?;
            let is_refused = |hook: &mut Hook| {
                let pod = pods.iter().find(|pod| pod.metadata.uid.as_ref() == Some(&hook.pod_uid));
                hook.freezes() && (is_directory || pod.is_none_or(|pod| hook.may_reach(pod, &directories)))
            };
            failures.extend(pre.extract_if(.., is_refused).map(HookFailure::freezing));
            // The thaw of a refused freeze is no further failure.
            post.retain(|hook| !hook.freezes() || failures.iter().all(|failure| failure.hook.pod != hook.pod));
            // A freeze that runs must get its thaw.
            let will_freeze = |pod: &str| pre.iter().any(|hook| hook.pod == pod && hook.freezes());
            let refused = post.extract_if(.., |hook| is_refused(hook) && !will_freeze(&hook.pod));
            failures.extend(refused.map(HookFailure::freezing));
            require_success(failures)?;
        }
        if !post.is_empty() {
            ensure!(
                self.with_state(|state| !state.post_hooks.contains_key(&claim.namespace)),
                "the post hooks of an earlier backup have not run yet: check the container runtime"
            );
            self.with_state(|state| state.post_hooks.insert(claim.namespace.clone(), post));
            self.save().await?;
        }
        failures.extend(self.run_hooks("pre", &claim.namespace, pre).await);
        require_success(failures)
    }
}

fn require_success(failures: &[HookFailure]) -> Result<()> {
    match failures.iter().find(|failure| failure.hook.is_required) {
        Some(failure) => bail!("{}; fix the hook, or set its on-error to Continue", failure.message),
        None => Ok(()),
    }
}
