//! Synchronisation of a release with its HelmChart, by one Job at a time.

use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::object;
use engenho_controller_runtime::{ControlError, Readiness, Requeue};
use serde_json::{Value, json};

use super::objects::Objects;
use crate::api::{self, ALL_FINALIZERS, APPROVE, Chart, FINALIZER, K3S_FINALIZERS, RERUN, UNMANAGED};
use crate::approval::{self, Approval};
use crate::inputs::{Inputs, Invocation};
use crate::job::{self, Run};
use crate::plan::{self, Action, Facts, Step};
use crate::release;
use crate::status::{self, Report, State};

/// The Secret in kube-system with the key of the digests.
const DIGEST_KEY: &str = "engenho-helm-key";
/// Delay before the objects of a run are offered to the API server again.
const REFUSED_DELAY: Duration = Duration::from_secs(60);

type Outcome = Result<Requeue, ControlError>;

struct Pass<'a> {
    objects: &'a Objects<'a>,
    chart: Chart<'a>,
    image: String,
    job: Value,
    release: Value,
}

pub(crate) async fn release(objects: &Objects<'_>, chart: Chart<'_>, config: &Value, approval: &Approval) -> Outcome {
    let options = &objects.charts.options;
    let pass = Pass {
        objects,
        chart,
        image: job::image(chart, &objects.read(job::SETTINGS)?, options.job_image.as_deref()),
        job: objects.job(chart.job_namespace())?,
        release: objects.release(chart)?,
    };
    if !pass.is_job_active() && !pass.is_helm_running() {
        objects.revoke(chart.job_namespace()).await?;
    }
    if object::is_terminating(chart.0) {
        pass.uninstall(approval).await
    } else if options.is_disabled {
        let message = "the leader runs with `--disable helm`; change that with `engenho config set disable`";
        pass.report(State::Progressing, "Disabled", message.to_owned()).await
    } else {
        pass.install(config, approval).await
    }
}

impl Pass<'_> {
    fn is_job_active(&self) -> bool {
        !self.job.is_null()
            && ["Complete", "Failed"]
                .iter()
                .all(|name| plan::condition(&self.job, name).is_none())
    }

    fn is_helm_running(&self) -> bool {
        self.objects.has_pod(self.chart.job_namespace(), &["Running"])
    }

    fn has_completed(&self, digest: &str) -> bool {
        object::annotation(&self.job, job::DIGEST) == Some(digest) && plan::condition(&self.job, "Complete").is_some()
    }

    async fn report(&self, state: State, reason: &'static str, message: String) -> Outcome {
        self.objects
            .report(self.chart, &self.job, Report::new(state, reason, message))
            .await
    }

    async fn fail(&self, reason: &'static str, mut message: String) -> Outcome {
        if object::is_terminating(self.chart.0) {
            message += &format!("; set the annotation {UNMANAGED} to delete only the HelmChart");
        }
        self.report(State::Failed, reason, message).await
    }

    async fn install(&self, config: &Value, approval: &Approval) -> Outcome {
        let (objects, chart, key) = (self.objects, self.chart, self.objects.key);
        if let Some((field, rule)) = chart.invalid_field() {
            return self.fail("InvalidInput", format!("{field}: {rule}")).await;
        }
        let mut inputs = Inputs::new(chart, config);
        for reference in inputs.references() {
            if let Err(message) = inputs.add(reference, &objects.read(&reference.storage_key(&key.namespace))?) {
                return self.fail("InvalidInput", message).await;
            }
        }
        if let Some(rival) = objects
            .rivals(chart)?
            .iter()
            .find(|rival| Chart(rival).claims_release())
        {
            let message = format!(
                "the HelmChart {} has this release; delete one of the two, which keeps the release",
                api::key_of(rival)
            );
            return self.fail("Conflict", message).await;
        }
        let digest = inputs.digest(&objects.charts.client.cluster_key(DIGEST_KEY).await?);
        let applied = chart.0["status"]["appliedDigest"].as_str();
        let state = object::label(&self.release, "status");
        // The controller does not run before an import is finished, so an approval can come first. k3s sets no jobNamespace.
        let is_imported = (approval.adopts || *approval == Approval::default())
            && applied.is_none()
            && chart.0["status"]["jobNamespace"].is_null()
            && state == Some("deployed");
        let is_applied = self.has_completed(&digest) || self.job.is_null() && (is_imported || applied == Some(&digest));
        let unapproved = inputs.unapproved(approval).map(|input| {
            format!(
                "{input} is not approved; review it, then run `kubectl annotate -n {} helmchart {} --overwrite {APPROVE}=$(date +%s)`",
                key.namespace, key.name
            )
        });
        if !is_applied && let Some(message) = unapproved {
            return self.fail("NotApproved", message).await;
        }
        if objects.set_finalizers(chart, Some(FINALIZER), &K3S_FINALIZERS).await? {
            return Ok(Requeue::OnChange);
        }
        if is_applied && matches!(state, None | Some("uninstalled")) {
            let message = format!(
                "the release was removed from the namespace {}; give the annotation {RERUN} a new value to install it again",
                chart.target_namespace()
            );
            return self.fail("ReleaseMissing", message).await;
        }
        if is_applied {
            let (reason, message) = match unapproved.filter(|_| approval.chart.is_none()) {
                Some(message) => (
                    "Adopted",
                    format!("the existing release stays as it is while {message}"),
                ),
                None => (
                    "Deployed",
                    format!("the release is in the namespace {}", chart.target_namespace()),
                ),
            };
            return self.report(State::Applied(digest), reason, message).await;
        }
        match inputs.invocation(&self.release) {
            Ok(invocation) => {
                self.drive(&digest, text(inputs.option("failurePolicy")), invocation)
                    .await
            }
            Err(message) => self.fail("InvalidInput", message).await,
        }
    }

    async fn uninstall(&self, approval: &Approval) -> Outcome {
        let (objects, chart) = (self.objects, self.chart);
        let digest = approval::digest(json!([
            object::uid(chart.0),
            object::generation(chart.0),
            object::annotation(chart.0, RERUN),
            chart.service_account(),
        ]));
        let kept = if self.release.is_null() || !chart.claims_release() || self.has_completed(&digest) {
            None
        } else if objects.charts.options.is_disabled {
            Some("the leader runs with `--disable helm`; run `helm uninstall` to remove it")
        } else if !approval.covers_chart(chart) || chart.invalid_field().is_some() {
            Some("the HelmChart was not approved or not valid; run `helm uninstall` to remove it")
        } else if objects
            .rivals(chart)?
            .iter()
            .any(|rival| !object::is_terminating(rival))
        {
            Some("another HelmChart has it")
        } else {
            return self.drive(&digest, "", Invocation::default()).await;
        };
        // An install may still write its first record, even if its pod is not yet reported as running.
        if objects.clean_up(chart.job_namespace()).await?
            && !objects.has_pod(chart.job_namespace(), &["Pending"])
            && objects.set_finalizers(chart, None, &ALL_FINALIZERS).await?
            && let Some(cause) = kept
        {
            objects.record(
                chart,
                Report::new(
                    State::Failed,
                    "ReleaseKept",
                    format!("the release stays because {cause}"),
                ),
            );
        }
        Ok(Requeue::OnChange)
    }

    /// Works towards a completed Job with this digest.
    async fn drive(&self, digest: &str, policy: &str, invocation: Invocation) -> Outcome {
        let (objects, chart, job, charts) = (self.objects, self.chart, &self.job, self.objects.charts);
        let (image, pods) = (self.image.as_str(), objects.pods_of(job));
        let is_job_current =
            [job::DIGEST, job::IMAGE].map(|name| object::annotation(job, name)) == [Some(digest), Some(image)];
        if self.is_job_active() && is_job_current {
            return match status::obstacle(image, &pods) {
                Some(report) => objects.report(chart, job, report).await,
                // The last error stays in the status during a retry.
                None if plan::retry_of(job) > 0 && Readiness::condition(chart.0)["reason"] == "JobFailed" => {
                    Ok(Requeue::OnChange)
                }
                None => {
                    self.report(
                        State::Progressing,
                        "Running",
                        format!("waiting for the Job {}", api::key_of(job)),
                    )
                    .await
                }
            };
        }
        if self.is_job_active() || objects.has_pod(chart.job_namespace(), &["Pending", "Running"]) {
            self.report(
                State::Progressing,
                "Waiting",
                "waiting for the previous Job's pod to end; delete it with --force if its node is lost".to_owned(),
            )
            .await?;
            if self.is_job_active() && !self.is_helm_running() {
                objects.delete_job(job).await?;
            }
            return Ok(Requeue::OnChange);
        }
        let facts = Facts {
            chart,
            policy,
            job,
            is_job_current,
            release: &self.release,
            now_ms: charts.context.now_unix_ms(),
        };
        let cause = status::cause(job, &pods).unwrap_or_else(|| "the release is failed or pending".to_owned());
        let (reason, message, wait) = match plan::next(&facts) {
            Step::Run {
                action,
                retry,
                is_interrupted,
            } => {
                return self.start(digest, action, retry, is_interrupted, invocation).await;
            }
            Step::Pending(wait) => {
                let message =
                    "another Helm operation on the release is pending; run `helm rollback` if it was interrupted";
                self.report(State::Progressing, "ReleasePending", message.to_owned())
                    .await?;
                return Ok(Requeue::After(wait));
            }
            Step::Failed(None) => (
                "RetriesExhausted",
                format!("{cause}; delete the Job {} to try again", api::key_of(job)),
                None,
            ),
            Step::Failed(wait) => ("JobFailed", cause, wait),
            Step::Aborted => (
                "Aborted",
                format!("{cause}; run `helm rollback`, or set failurePolicy to retry"),
                None,
            ),
        };
        self.fail(reason, message).await?;
        Ok(wait.map_or(Requeue::OnChange, Requeue::After))
    }

    async fn start(
        &self,
        digest: &str,
        action: Action,
        retry: u32,
        is_interrupted: bool,
        invocation: Invocation,
    ) -> Outcome {
        let (objects, chart, charts) = (self.objects, self.chart, self.objects.charts);
        if let Some(name) = chart.service_account()
            && objects
                .read(&storage_key::namespaced(
                    storage_key::SERVICE_ACCOUNTS,
                    chart.job_namespace(),
                    name,
                ))?
                .is_null()
        {
            return self
                .fail(
                    "InvalidInput",
                    format!("the ServiceAccount {name} is missing; create it in the HelmChart's namespace"),
                )
                .await;
        }
        let record = object::name(&self.release);
        let repair = is_interrupted.then(|| release::mark_failed(&self.release)).flatten();
        if is_interrupted && repair.is_none() {
            return self
                .fail(
                    "ReleasePending",
                    format!("failed to decode the interrupted revision {record}; delete that object"),
                )
                .await;
        }
        let mut members = charts
            .context
            .deps
            .members
            .nodes()
            .into_iter()
            .filter(|member| member.is_alive);
        let run = Run {
            chart,
            image: &self.image,
            proxy_env: &charts.proxy_env,
            action,
            retry,
            digest,
            serial: charts.context.cache.revision(),
            api: members.find_map(|member| member.report?.api),
        };
        let wanted = run.objects(invocation);
        // The repair comes first, because only the failed Job shows that the pending revision is ours.
        if let Some(patch) = repair {
            let path = format!(
                "/api/v1/namespaces/{}/{}s/{record}",
                chart.target_namespace(),
                chart.driver()
            );
            charts.client.merge(&path, &patch).await?;
        }
        objects.delete_job(&self.job).await?;
        // A pod can be tried only if its ServiceAccount exists already.
        let pod = chart
            .service_account()
            .and(wanted.last())
            .map(|(_, job)| job::sample_pod(chart, job));
        // A refusal, such as a quota's, must not cause writes at every attempt.
        for (path, object) in wanted.iter().chain(&pod) {
            match charts.client.create(&format!("{path}?dryRun=All"), object).await {
                Err(ControlError::Api { message, .. }) => {
                    self.fail(
                        "JobRefused",
                        message.replace(&format!("{}-{}", job::account(objects.key), run.serial), "inputs"),
                    )
                    .await?;
                    return Ok(Requeue::After(REFUSED_DELAY));
                }
                created => drop(created?),
            }
        }
        for (path, object) in &wanted {
            charts.client.create(path, object).await?;
        }
        Ok(Requeue::OnChange)
    }
}
