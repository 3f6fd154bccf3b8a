//! The server of backup sessions: pre hooks, the client's transfer, post hooks, and the record of the result.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_admin::volumes::LastBackup;
use foundation::task;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::exec::HookFailure;
use super::{PERIOD, Service};
use crate::hooks::Hooks;
use crate::protocol::{self, Begin, Grant, LINE_BYTES_MAX, Outcome, QUEUE_DEADLINE, SOCKET_NAME, Verdict};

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

fn is_trusted(stream: &UnixStream) -> bool {
    let own = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|peer| [0, own].contains(&peer.uid()))
}

async fn generation(grant: &Grant) -> Result<String> {
    let directory = grant.directory.clone();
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
        let (listener, _) = engenho_admin::open_socket(&self.backups.data_dir, SOCKET_NAME).await?;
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
        let verdict = Box::pin(self.session(&mut connection))
            .await
            .map_err(|error| format!("{error:#}"));
        if let Ok(line) = protocol::encode(&verdict) {
            let _ = timeout(BEGIN_DEADLINE, connection.write_all(&line)).await;
        }
    }

    async fn session(&self, connection: &mut Connection) -> Result<Verdict> {
        let Begin { claim, is_scheduled } = timeout(BEGIN_DEADLINE, receive::<Begin>(connection)).await??;
        let queued = timeout(QUEUE_DEADLINE, self.namespace_lock(&claim.namespace).lock_owned());
        let _lock = tokio::select! {
            lock = queued => lock.context("another backup in this namespace is still running: try again later")?,
            _ = connection.fill_buf() => bail!("the backup was interrupted"),
        };
        let mut grant = self.find(&claim).await?;
        self.run_post_hooks(&claim.namespace).await;

        let mut failures = Vec::new();
        let transfer = Box::pin(self.transfer(connection, &mut grant, &mut failures));
        let transferred = self.stop.run_until_cancelled(transfer).await;
        failures.extend(self.run_post_hooks(&claim.namespace).await);
        let result = transferred.context("the member is stopping: run the backup again once it has started")?;

        let (source, mut verdict) = (&grant.source, Verdict::default());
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
            Ok(last) => {
                self.record(&source.volume, &claim.to_string(), Ok(last.clone())).await;
                let message = format!(
                    "Saved backup {:.8} of {}",
                    last.id,
                    engenho_host::text::bytes(last.bytes)
                );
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
    async fn transfer(
        &self,
        connection: &mut Connection,
        grant: &mut Grant,
        failures: &mut Vec<HookFailure>,
    ) -> Result<LastBackup> {
        let (inventory, volume) = (self.node.inventory.clone(), grant.source.volume.clone());
        let _restores_excluded = spawn_blocking(move || inventory.lock_for_backup(&volume)).await??;
        grant.source.generation = generation(grant).await?;
        let grant = &*grant;
        let claim = &grant.source.claim;
        let Hooks { pre, post } = match Hooks::of(&self.pods(&claim.namespace).await?, &claim.name) {
            Ok(hooks) => hooks,
            Err(error) => {
                let message = format!("{error:#}");
                self.events(&grant.source)
                    .record("Warning", "BackupHookFailed", &message)
                    .await;
                return Err(error);
            }
        };
        if !post.is_empty() {
            ensure!(
                self.with_state(|state| !state.post_hooks.contains_key(&claim.namespace)),
                "the post hooks of an earlier backup have not run yet: check the container runtime"
            );
            self.with_state(|state| state.post_hooks.insert(claim.namespace.clone(), post));
            self.save().await?;
        }
        *failures = self.run_hooks("pre", &claim.namespace, pre).await;
        if let Some(failure) = failures.iter().find(|failure| failure.hook.is_required) {
            bail!("{}; fix the hook, or set its on-error to Continue", failure.message);
        }

        connection
            .write_all(&protocol::encode(&Ok::<_, String>(grant))?)
            .await?;
        let Ok(outcome) = timeout(self.backups.config.timeout, receive::<Outcome>(connection)).await else {
            bail!("the backup timed out: raise the member's --volume-backup-timeout");
        };
        let last = outcome?.map_err(anyhow::Error::msg)?;
        // A volume that was being removed looks like one with few files.
        let is_released = matches!(self.bound(&grant.source.volume, claim).await, Ok(None));
        let is_same = generation(grant).await? == grant.source.generation;
        ensure!(
            is_same && !is_released,
            "the volume was deleted or replaced during the backup"
        );
        Ok(last)
    }
}
