//! CronJob controller: creates a Job for each scheduled time.
//!
//! A Job's name is derived from its scheduled time, and creation depends only on the Jobs that currently exist. A crash
//! therefore never causes two Jobs for one time.

mod plan;
pub(crate) mod schedule;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, EventRecorder, Key, Propagation, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::batch::v1::{CronJob, Job};

use crate::batch;
use crate::events::record_events;
use plan::{Step, View};

/// Maximum number of steps per reconcile.
const STEPS_MAX: usize = 16;

/// The CronJob controller.
pub(crate) struct CronJobs {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
}

impl CronJobs {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder(Self::NAME),
        }
    }

    async fn delete(&self, cron: &CronJob, jobs: Vec<Arc<Job>>) -> Result<(), ControlError> {
        let of = jobs.len();
        let errors = batch::all(jobs, |job| async move {
            let how = Delete {
                uid: job.metadata.uid.as_deref(),
                propagation: Some(Propagation::Background),
                ..Delete::default()
            };
            let name = job.metadata.name.as_deref().unwrap_or_default();
            match self.objects.delete::<Job>(&Key::of(&*job), &how).await {
                Ok(()) => self
                    .recorder
                    .normal(cron, "SuccessfulDelete", format!("Deleted job {name}")),
                Err(error) => {
                    self.recorder
                        .warning(cron, "FailedDelete", format!("Deleted job: {error}"));
                    return Err(error);
                }
            }
            Ok(())
        })
        .await;
        ControlError::partial("Job deletions", of, errors).map_or(Ok(()), Err)
    }
}

fn requeue(wait: Option<u64>) -> Requeue {
    wait.map_or(Requeue::OnChange, |wait_ms| {
        Requeue::After(Duration::from_millis(wait_ms))
    })
}

impl Reconciler for CronJobs {
    const NAME: &'static str = "cronjob-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<CronJob>().owned_by::<Job, CronJob>().clock_jumps();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let mut deleted = BTreeSet::new();
        for step in 0..STEPS_MAX {
            if step > 0 {
                self.context.cache.wait_for_sync().await?;
            }
            let Some(cron) = self.context.cache.get::<CronJob>(key) else {
                return Ok(Requeue::OnChange);
            };
            let jobs = self
                .context
                .cache
                .owned::<Job>(cron.metadata.uid.as_deref().unwrap_or_default());
            let now = self.context.now_unix_ms();
            let (step, events) = plan::plan(View {
                cron: &cron,
                jobs: &jobs,
                deleted: &deleted,
                now,
            });
            match step {
                Step::Idle(wait) => {
                    record_events(&self.recorder, &*cron, events);
                    return Ok(requeue(wait));
                }
                Step::Write(status) => {
                    let mut changed = (*cron).clone();
                    changed.status = Some(status);
                    self.objects.replace_status(&changed).await?;
                    record_events(&self.recorder, &*cron, events);
                }
                Step::Delete(jobs) => {
                    deleted.extend(jobs.iter().filter_map(|job| job.metadata.uid.clone()));
                    self.delete(&cron, jobs).await?;
                }
                Step::Create(job, wait) => match self.objects.create(&*job).await {
                    Ok(job) => {
                        let name = job.metadata.name.as_deref().unwrap_or_default();
                        self.recorder
                            .normal(&*cron, "SuccessfulCreate", format!("Created job {name}"));
                    }
                    // A Job of that name exists and belongs to another owner.
                    Err(error) if error.is_conflict() => return Ok(requeue(wait)),
                    Err(error) if error.is_namespace_terminating() => return Err(error),
                    Err(error) => {
                        self.recorder
                            .warning(&*cron, "FailedCreate", format!("Error creating job: {error}"));
                        return Err(error);
                    }
                },
            }
        }
        Ok(Requeue::After(Duration::from_secs(1)))
    }
}
