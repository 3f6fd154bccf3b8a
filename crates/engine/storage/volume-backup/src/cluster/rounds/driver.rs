//! The leader's controller of rounds. One reconcile runs one round.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlError, ControllerContext, Key, Reconciler, Requeue, Watches};
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use kube::ResourceExt;
use serde_json::json;
use tokio::sync::watch;

use super::super::objects::DAY_MS;
use super::super::summary::NAMESPACE;
use super::super::view::View;
use super::plan::{self, Rules};
use super::{ANNOTATION, ClaimOutcome, Points, REQUEST, Running, Status};
use crate::ClaimName;

/// Longest sleep. It bounds the effect of a step of the clock.
const SLEEP_MS_MAX: u64 = 600_000;
/// Time between two looks at a pause of backups.
const PAUSE_POLL: Duration = Duration::from_secs(30);

pub(in crate::cluster) struct Driver {
    context: ControllerContext,
    client: Client,
    rules: Rules,
    points: Arc<dyn Points>,
    /// The planner's latest view during a round.
    views: watch::Receiver<Option<Arc<View>>>,
}

impl Driver {
    pub(in crate::cluster) fn new(
        context: &ControllerContext,
        rules: Rules,
        points: Arc<dyn Points>,
        views: watch::Receiver<Option<Arc<View>>>,
    ) -> Self {
        Self {
            context: context.clone(),
            client: context.privileged_client(Self::NAME).client().clone(),
            rules,
            points,
            views,
        }
    }

    async fn store(&self, status: &Status) -> Result<(), ControlError> {
        let patch = json!({"metadata": {"annotations": {ANNOTATION: json!(status).to_string()}}});
        let path = format!("/api/v1/namespaces/{NAMESPACE}");
        Box::pin(self.client.merge(&path, &patch)).await.map(drop)
    }

    async fn in_time(&self, step: BoxFuture<'static, Result<String>>) -> Result<String, String> {
        let timed = tokio::time::timeout(Duration::from_millis(self.rules.timeout_ms), step).await;
        let result = timed.context("the backup timed out: check the destination, or raise volume-backup-timeout");
        result.flatten().map_err(|error| format!("{error:#}"))
    }

    /// Returns the ID of the point, or the reason why there is none.
    async fn run(&self, status: &mut Status, mut running: Running) -> Result<Result<String, String>, ControlError> {
        let before = self.context.cache.all::<PersistentVolumeClaim>();
        status.repository_id = match self.in_time(self.points.begin(running.round)).await {
            Ok(id) => id,
            failure => return Ok(failure),
        };
        let keys = before
            .iter()
            .map(|claim| (ClaimName::of(claim), claim.uid().unwrap_or_default()));
        let claims = BTreeMap::from_iter(keys.map(|key| (key, None)));
        running.is_open = true;
        let outcomes = self.collect(status, &mut running, claims).await?;
        let round = running.round;
        // A daily round must not miss its prune by a second.
        let may_prune = round.started_ms.abs_diff(status.pruned_ms) >= DAY_MS - DAY_MS / 24;
        let point = self.in_time(self.points.finish(round, outcomes, may_prune)).await;
        if may_prune && point.is_ok() {
            status.pruned_ms = round.started_ms;
        }
        Ok(point)
    }

    /// Opens the round, and waits for the outcomes of `claims` and of those that appeared while the state was saved.
    async fn collect(
        &self,
        status: &mut Status,
        running: &mut Running,
        mut claims: BTreeMap<(ClaimName, String), Option<ClaimOutcome>>,
    ) -> Result<Vec<ClaimOutcome>, ControlError> {
        let mut views = self.views.clone();
        let mut is_first = true;
        running.total = claims.len();
        views.mark_unchanged();
        loop {
            if status.running.replace(running.clone()).as_ref() != Some(running) || is_first {
                self.store(status).await?;
            }
            views.changed().await.map_err(|_| ControlError::Other {
                what: "the planner of volume backups has stopped".to_owned(),
            })?;
            let view = views.borrow_and_update().clone();
            let Some(view) = view.filter(|view| view.open_round() == Some(running.round)) else {
                continue;
            };
            if std::mem::take(&mut is_first) {
                for (name, claim) in &view.claims {
                    // The saved state lacks the data that a claim gets later.
                    let unused = self
                        .rules
                        .outcome(&view, running, (name, claim.uid().unwrap_or_default().as_str()));
                    let unused = unused.filter(|it| it.lack.as_ref().is_some_and(|it| !it.reason.is_fault()));
                    claims.insert((name.clone(), claim.uid().unwrap_or_default()), unused);
                }
            }
            let outcomes = claims.iter().filter_map(|((name, uid), known)| {
                known
                    .clone()
                    .or_else(|| self.rules.outcome(&view, running, (name, uid)))
            });
            let outcomes = Vec::from_iter(outcomes);
            (running.done, running.total) = (outcomes.len(), claims.len());
            if running.done == running.total {
                status.running = Some(running.clone());
                self.store(status).await?;
                return Ok(outcomes);
            }
        }
    }
}

impl Reconciler for Driver {
    const NAME: &'static str = "backup-round-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<Namespace>().reads::<PersistentVolumeClaim>().clock_jumps();
        on.singleton().key(storage_key::KUBE_SYSTEM);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let paused_since_ms = self.points.paused_since_ms().await;
        let Some(namespace) = self.context.cache.get::<Namespace>(&Key::new("", NAMESPACE)) else {
            return Ok(Requeue::OnChange);
        };
        let requested = namespace.annotations().get(REQUEST);
        let requested = requested.and_then(|text| text.parse().ok()).unwrap_or_default();
        let mut status = Status::of(&namespace);
        if paused_since_ms.is_some_and(|restored_ms| plan::pause(&mut status, requested, restored_ms)) {
            if status != Status::of(&namespace) {
                self.store(&status).await?;
            }
            return Ok(Requeue::After(PAUSE_POLL));
        }
        let mut status = match self.rules.start(status, requested, self.context.now_unix_ms()) {
            Ok(status) => status,
            Err(left_ms) => return Ok(Requeue::After(Duration::from_millis(left_ms.min(SLEEP_MS_MAX)))),
        };
        self.store(&status).await?;
        let running = status.running.clone().unwrap_or_default();
        let result = Box::pin(self.run(&mut status, running)).await?;
        if let Err(error) = &result {
            tracing::warn!(error, "failed to write a recovery point");
        }
        plan::end(&mut status, result, self.context.now_unix_ms());
        self.store(&status).await?;
        Ok(Requeue::OnChange)
    }
}
