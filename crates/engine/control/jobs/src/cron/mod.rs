//! CronJobs: a Job for each time of a schedule.
//!
//! The name of a Job follows from its time, and only one look at the Jobs that there are decides what is created. So no
//! time gets two Jobs, whatever a crash leaves half done.

mod plan;
mod schedule;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, Delete, Frame, Key, Next, Objects, Propagation, Reconciler, Recorder, Watching,
};
use k8s_openapi::api::batch::v1::{CronJob, Job};

use crate::batch;
use crate::note::tell;
use plan::{Step, View};

/// Most steps in one pass.
const STEPS_MAX: usize = 16;

/// Runs CronJobs.
pub(crate) struct CronJobs {
    frame: Frame,
    objects: Objects,
    recorder: Recorder,
}

impl CronJobs {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(Self::NAME),
            recorder: frame.recorder(Self::NAME),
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
        ControlError::of_several("deletions of Jobs", of, errors).map_or(Ok(()), Err)
    }
}

fn rest(wait: Option<u64>) -> Next {
    wait.map_or(Next::OnChange, |wait_ms| Next::After(Duration::from_millis(wait_ms)))
}

impl Reconciler for CronJobs {
    const NAME: &'static str = "cronjob-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<CronJob>().owned_by::<Job, CronJob>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let mut deleted = BTreeSet::new();
        for step in 0..STEPS_MAX {
            if step > 0 {
                self.frame.cache.current().await?;
            }
            let Some(cron) = self.frame.cache.get::<CronJob>(key) else {
                return Ok(Next::OnChange);
            };
            let jobs = self
                .frame
                .cache
                .owned::<Job>(cron.metadata.uid.as_deref().unwrap_or_default());
            let now = self.frame.now_unix_ms();
            let (step, notes) = plan::plan(View {
                cron: &cron,
                jobs: &jobs,
                deleted: &deleted,
                now,
            });
            match step {
                Step::Rest(wait) => {
                    tell(&self.recorder, &*cron, notes);
                    return Ok(rest(wait));
                }
                Step::Write(status) => {
                    let mut changed = (*cron).clone();
                    changed.status = Some(status);
                    self.objects.replace_status(&changed).await?;
                    tell(&self.recorder, &*cron, notes);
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
                    // Somebody else has a Job of that name.
                    Err(error) if error.is_conflict() => return Ok(rest(wait)),
                    Err(error) if error.is_namespace_ending() => return Err(error),
                    Err(error) => {
                        self.recorder
                            .warning(&*cron, "FailedCreate", format!("Error creating job: {error}"));
                        return Err(error);
                    }
                },
            }
        }
        Ok(Next::After(Duration::from_secs(1)))
    }
}
