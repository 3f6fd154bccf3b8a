//! The order of a restore's writes: the namespace, the claims' data, the other objects, and then the start of the pods.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use anyhow::Result;
use engenho_apimachinery::json::uid;
use engenho_client::Error;
use foundation::Backoff;
use foundation::failure::FailureKind;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use serde_json::Value;

use crate::api::{self, Cluster, failure};
use crate::journal::RESTORED_FROM;
use crate::kinds::NAMESPACES;
use crate::plan::manifest::{self, annotate};
use crate::plan::{Action, Step, owners};
use crate::prepare::{CONCURRENT_REQUESTS, Restore};
use crate::stale_pods;
use crate::writer::Writer;

/// Time for which writes wait for an admission webhook, whose pods the restore may just have created.
const WEBHOOK_WAIT: Duration = Duration::from_secs(120);

/// An object that was not restored.
#[derive(Debug, Clone, Serialize)]
pub struct Failed {
    /// Its kind and name.
    pub object: String,
    /// The API server's reason.
    pub message: String,
    /// The kind of the failure.
    #[serde(skip)]
    pub kind: FailureKind,
}

/// Steps whose write has failed.
type Failures = Vec<(Step, Error)>;

/// Applies steps in their order, and those of one stage concurrently. Returns those that the API server refuses.
async fn apply_all(writer: &Writer<'_>, steps: impl Iterator<Item = Step>) -> Result<Failures> {
    let mut steps = steps.peekable();
    let mut failures = Failures::new();
    while let Some(stage) = steps.peek().map(|step| step.stage) {
        let batch = std::iter::from_fn(|| steps.next_if(|step| step.stage == stage));
        let results = stream::iter(batch).map(async |mut step| (writer.apply(&mut step).await, step));
        let mut results = results.buffered(CONCURRENT_REQUESTS);
        while let Some((result, step)) = results.next().await {
            match result {
                Ok(()) => {}
                // The other steps would each wait as long, and fail too.
                Err(error) if is_outage(&error) => return Err(failure(&format!("restore {}", step.object), &error)),
                Err(error) => failures.push((step, error)),
            }
        }
    }
    Ok(failures)
}

fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Transport(_)) || error.code() == Some(503)
}

/// Repeats the failed steps whose error matches.
async fn retry(writer: &Writer<'_>, failures: &mut Failures, matches: fn(&Error) -> bool) -> Result<()> {
    let again = Vec::from_iter(failures.extract_if(.., |(_, error)| matches(error)));
    failures.extend(apply_all(writer, again.into_iter().map(|(step, _)| step)).await?);
    Ok(())
}

/// Returns whether the API server failed, as it does when it cannot reach a webhook.
fn is_server_error(error: &Error) -> bool {
    error.code().is_some_and(|code| code >= 500)
}

impl Restore {
    /// Carries out the plan, and returns the objects that the API server has refused. It can be repeated after a failure.
    pub async fn execute(&mut self, cluster: &Cluster, progress: &dyn Fn(&str)) -> Result<Vec<Failed>> {
        let namespace = self.holder.namespace.clone();
        let writer = Writer {
            cluster,
            namespace: &namespace,
            owners: RefCell::new(std::mem::take(&mut self.owners)),
            progress,
        };
        self.journal.refused_ms = None;
        let has_journal = self.begin(&writer).await?;
        if let Some(claims) = &mut self.claims {
            let removed = self.steps.iter().filter(|step| step.action == Action::Remove);
            let removed = removed.filter(|step| step.kind.group_kind() == ("", "Pod"));
            claims.leave_pods(|name| removed.clone().any(|step| step.name == name));
            Box::pin(claims.begin(&cluster.client, progress)).await?;
        }
        self.detach_dependents(&writer).await?;

        // A change to a Role or RoleBinding may end the user's own rights.
        let is_last = |step: &&Step| step.kind.group == "rbac.authorization.k8s.io" && step.action != Action::Create;
        let removals = self.steps.iter().rev().filter(|step| step.action == Action::Remove);
        let mut failures = apply_all(&writer, removals.filter(|it| !is_last(it)).cloned()).await?;
        let stopped = self.claims.as_ref().map(|it| it.stopped_pods()).unwrap_or_default();
        let is_left = |step: &Step| match step.kind.group_kind() {
            ("", "Namespace") => step.action == Action::Create,
            // The leader creates a stopped pod again, unless one of its name exists by then.
            ("", "Pod") => step.action == Action::Replace && stopped.iter().any(|name| *name == step.name),
            _ => false,
        };
        let writes = self
            .steps
            .iter()
            .filter(|step| step.writes() && !is_left(step) && !is_last(step));
        failures.extend(apply_all(&writer, writes.cloned()).await?);
        // A later step may have raised a quota. A conflict has already had its retries.
        retry(&writer, &mut failures, |error| !error.is_conflict()).await?;
        self.adopt_dependents(&writer, &mut failures).await;
        self.start_pods(&writer).await?;
        if has_journal && self.claims.is_some() {
            self.journal.has_data = true;
            let written = self.holder.write(cluster, &self.journal).await;
            written.map_err(|error| failure("record the restore", &error))?;
        }

        let started = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
        while failures.iter().any(|(_, error)| is_server_error(error)) && started.elapsed() < WEBHOOK_WAIT {
            if backoff.failures() == 0 {
                progress("waiting for admission webhooks");
            }
            tokio::time::sleep(backoff.next_delay()).await;
            // The objects of a CRD that has failed were not found.
            retry(&writer, &mut failures, |error| {
                is_server_error(error) || error.is_not_found()
            })
            .await?;
        }
        self.adopt_dependents(&writer, &mut failures).await;
        if has_journal {
            self.journal.refused_ms = Some(foundation::clock::now_ms());
            let recorded = match failures.is_empty() {
                true => self.holder.clear(cluster).await,
                false => self.holder.write(cluster, &self.journal).await,
            };
            recorded.map_err(|error| failure("record the end of the restore", &error))?;
        }
        let last = self
            .steps
            .iter()
            .rev()
            .filter(is_last)
            .filter(|it| it.writes() || it.deletes());
        failures.extend(apply_all(&writer, last.cloned()).await?);
        let failed = |(step, error): (Step, Error)| Failed {
            object: step.object,
            message: api::message(&error),
            kind: api::failure_kind(&error),
        };
        Ok(failures.into_iter().map(failed).collect())
    }

    /// Creates the namespace if it is missing, and writes the journal. Returns whether there is one.
    async fn begin(&self, writer: &Writer<'_>) -> Result<bool> {
        let is_creation = |step: &&Step| step.kind.name() == NAMESPACES && step.action == Action::Create;
        if let Some(mut step) = self.steps.iter().find(is_creation).cloned() {
            annotate(&mut step.desired, self.holder.key, &self.journal.encode());
            annotate(&mut step.desired, RESTORED_FROM, &self.original);
            let created = writer.apply(&mut step).await;
            created.map_err(|error| failure(&format!("create {}", step.object), &error))?;
            return Ok(true);
        }
        let is_atomic = self.object.is_some() && self.claims.is_none() && !self.steps.iter().any(Step::deletes);
        if is_atomic {
            return Ok(self.is_continued);
        }
        match self.holder.write(writer.cluster, &self.journal).await {
            Ok(()) => Ok(true),
            Err(error) if is_outage(&error) => Err(failure("record the restore", &error)),
            Err(error) => {
                (writer.progress)(&format!(
                    "failed to record the restore, so pass the plan's time as --at if you repeat it: {}",
                    api::message(&error)
                ));
                Ok(false)
            }
        }
    }

    /// Keeps the garbage collector from deleting the objects that stay, together with an owner that goes.
    async fn detach_dependents(&self, writer: &Writer<'_>) -> Result<()> {
        let deleted = self.steps.iter().filter(|step| step.deletes());
        let uids = Vec::from_iter(deleted.filter_map(Step::present).map(uid));
        let goes = |reference: &Value| uids.iter().any(|uid| reference["uid"] == *uid);
        let staying = |references: &[Value]| references.iter().filter(|it| !goes(it)).cloned().collect();
        for step in self.steps.iter().filter(|step| !step.deletes()) {
            if step.present().is_some_and(|it| manifest::owners(it).iter().any(goes)) {
                let detached = writer.edit_owners(step, &staying).await;
                detached.map_err(|error| failure(&format!("detach {} from its owner", step.object), &error))?;
            }
        }
        for step in self.steps.iter().filter(|step| step.deletes()) {
            writer.owners.borrow_mut().remove(&step.kind, &step.name);
        }
        Ok(())
    }

    /// Adds the references to owners that were created after their dependents.
    async fn adopt_dependents(&self, writer: &Writer<'_>, failures: &mut Failures) {
        let is_adopted = |step: &&Step| {
            let is_skipped = step.action == Action::Skip && !step.desired.is_null();
            !step.owners.is_empty() && step.action != Action::Remove && !is_skipped && step.kind.may.update
        };
        for step in self.steps.iter().filter(is_adopted) {
            let with_owners = |present: &[Value]| {
                let mut all = writer.owners.borrow().resolve(&step.owners, present);
                let is_other = |it: &&Value| !step.owners.iter().any(|own| owners::target(own) == owners::target(it));
                all.extend(present.iter().filter(is_other).cloned());
                all
            };
            if let Err(error) = writer.edit_owners(step, &with_owners).await
                && !failures.iter().any(|(failed, _)| failed.object == step.object)
            {
                failures.push((step.clone(), error));
            }
        }
    }

    /// Lets the pods of the restored claims start, and waits for the data.
    async fn start_pods(&self, writer: &Writer<'_>) -> Result<()> {
        let Some(plan) = &self.claims else { return Ok(()) };
        let replaced = plan.claims.iter();
        let replaced = replaced.filter(|claim| claim.action == engenho_restore_claims::Action::Replace);
        let replaced = Vec::from_iter(replaced.map(|claim| claim.name.as_str()));
        let retired = match replaced.is_empty() || self.object.is_some() {
            true => Ok(()),
            false => stale_pods::retire(writer, &self.kinds, &self.steps, &replaced).await,
        };
        // A repeated command may succeed where this one has failed, unless it lacks a right.
        match retired {
            Err(error) if error.code() == Some(403) => {
                (writer.progress)(&format!(
                    "failed to delete the pods of newer templates: {}",
                    api::message(&error)
                ));
            }
            retired => retired.map_err(|error| failure("delete the pods of newer templates", &error))?,
        }
        Box::pin(plan.finish(&writer.cluster.client, writer.progress)).await
    }
}
