//! The controller that runs in place of the held ones. It confirms that they have stopped, and releases them.

use std::sync::Arc;

use engenho_apimachinery::{pod_grants, storage_key};
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{ApiServer, Status, grants};
use engenho_controller_runtime::{ControlError, Key, Manager, Reconciler, Requeue, Watches, times};
use engenho_store::Store;
use foundation::finding::Finding;
use serde_json::Value;

use crate::id::Id;
use crate::marks::{self, Mark};
use crate::state::{self, State};
use crate::transaction::Transaction;
use crate::wire::Phase;
use crate::{batch, orphans, webhooks};

/// Adds the import's controller. Call it only for a manager that lacks the controllers that an import holds back.
pub fn add_held_controller(manager: &mut Manager) {
    let deps = &manager.context().deps;
    manager.add_reconciler(Import {
        server: ApiServer::of(&deps.api).loopback(),
        term: deps.term,
    });
}

/// Returns the finding about an unfinished import. A member without a replica tells by the leader's `controllers`.
pub fn finding(store: Option<&Store>, controllers: &[&str]) -> Option<Finding> {
    const WAITING: &str = "is waiting, and workloads are stopped";
    let unfinished =
        |message: String, remedy: &str| Finding::warning("ImportUnfinished", message, remedy).about_cluster();
    let Some(store) = store else {
        let finding = unfinished(
            format!("an import {WAITING}"),
            "run `engenho import finish` once it is complete",
        );
        return controllers.contains(&Import::NAME).then_some(finding);
    };
    let progress = match State::read(store) {
        Ok(state) => state?.progress,
        Err(status) => {
            return Some(unfinished(
                status.message,
                "run `engenho status` on another voter, and see the log",
            ));
        }
    };
    let (text, remedy) = match progress.phase {
        Phase::Stopping | Phase::Copying => (
            format!("{WAITING}; its copy is not complete"),
            "run `engenho import --from KUBECONFIG` again if it was interrupted",
        ),
        Phase::Copied => (
            WAITING.to_owned(),
            "stop those of the source, then run `engenho import finish`",
        ),
        Phase::Finishing => (
            "is finishing, and workloads are about to start".to_owned(),
            "if this lasts, see the log of the leader",
        ),
        Phase::Starting => (
            format!(
                "is finished, but writes that need the admission webhooks behind {} fail until those Services have a \
                 ready pod",
                progress.webhooks.join(", ")
            ),
            "if this lasts, check their pods, and start the workloads that they need with `engenho import finish \
             --without-webhooks NAMESPACE/NAME`",
        ),
        Phase::Finished => return None,
    };
    Some(unfinished(format!("an import from {} {text}", progress.server), remedy))
}

struct Import {
    server: Loopback,
    term: u64,
}

impl Import {
    async fn advance(&self) -> Result<(), Status> {
        let server = &self.server;
        let mut state = State::require(&server.storage().client().store)?;
        let mut txn = Transaction::new(server, &state, Some(self.term));
        match state.progress.phase {
            Phase::Stopping => state.progress.phase = Phase::Copying,
            Phase::Finishing if !state.is_completed => {
                self.for_each_mark(&mut txn, complete).await?;
                txn.commit().await?;
                request_grants(server, &mut txn)?;
                state.is_completed = true;
            }
            Phase::Finishing if !grants::are_recorded(server)? => return Ok(()),
            Phase::Finishing => {
                self.for_each_mark(&mut txn, unmark).await?;
                let granted = grants::findings(&grants::listed(&server.storage().client().store));
                state.progress.grants = granted.iter().map(Finding::to_string).collect();
                state.finished_unix_ms = server.now_unix_ms();
                let services = webhooks::services(server, 0)?;
                webhooks::set_awaited(&mut state, services);
            }
            _ => return Ok(()),
        }
        txn.commit_with(&state).await?;
        tracing::info!(phase = ?state.progress.phase, "advanced the import");
        Ok(())
    }

    /// Calls `change` with each mark and its object's key, and commits the writes as they accumulate.
    async fn for_each_mark(&self, txn: &mut Transaction<'_>, change: Change) -> Result<(), Status> {
        let mut page = Mark::page(&self.server, "")?;
        while let Some((last, _)) = page.last() {
            for (key, mark) in &page {
                change(&self.server, txn, key, mark)?;
                if txn.is_full() {
                    txn.commit().await?;
                }
                tokio::task::consume_budget().await;
            }
            page = Mark::page(&self.server, last)?;
        }
        Ok(())
    }
}

type Change = fn(&Loopback, &mut Transaction<'_>, &str, &Mark) -> Result<(), Status>;

/// Protects an object whose owner or claim is missing, returns a Pod to its node, lets a volume's backups begin, and
/// ends a CronJob's missed runs.
fn complete(server: &Loopback, txn: &mut Transaction<'_>, key: &str, mark: &Mark) -> Result<(), Status> {
    let is_cron_job = key.starts_with(storage_key::CRON_JOBS) && mark.is_stored();
    if (is_cron_job || mark.is_dependent || mark.node.is_some())
        && let Some(mut stored) = server.get(key)?
    {
        let mut is_changed = orphans::protect(server, key, &mut stored, &|_| Ok(true))?;
        if is_changed {
            tracing::info!(object = %Id::of(key), "keeping an imported object whose owner or claim is missing");
        }
        if let (Some(node), None) = (&mark.node, stored["spec"].get("nodeName")) {
            (stored["spec"]["nodeName"], is_changed) = (node.as_str().into(), true);
        }
        if let Some(Value::Object(annotations)) = stored.pointer_mut("/metadata/annotations") {
            is_changed |= annotations.remove(batch::PENDING).is_some();
        }
        // The source may have made the runs that were due since the last pass.
        if is_cron_job && stored["spec"]["suspend"] != true {
            (stored["status"]["lastScheduleTime"], is_changed) = (times::text(server.now_unix_ms()).into(), true);
        }
        if is_changed {
            txn.update(key, &stored)?;
        }
    }
    Ok(())
}

/// Makes the grants controller allow what the imported objects use. The hold lasts until it has done so.
fn request_grants(server: &Loopback, txn: &mut Transaction<'_>) -> Result<(), Status> {
    let Some(mut namespace) = server.get(storage_key::KUBE_SYSTEM)? else {
        return Ok(());
    };
    namespace["metadata"]["annotations"][pod_grants::STATE] = pod_grants::PENDING.into();
    txn.update(storage_key::KUBE_SYSTEM, &namespace)
}

fn unmark(_: &Loopback, txn: &mut Transaction<'_>, key: &str, mark: &Mark) -> Result<(), Status> {
    txn.delete(&marks::key_of(key), mark.revision);
    Ok(())
}

impl Reconciler for Import {
    const NAME: &'static str = "import";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().key(state::KEY).key(storage_key::KUBE_SYSTEM);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let what = "advance the import";
        self.advance()
            .await
            .map_err(|source| ControlError::Storage { what, source })?;
        Ok(Requeue::OnChange)
    }
}
