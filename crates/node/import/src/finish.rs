//! The end of an import: the last checks, and the start of the workloads.

use engenho_import_plan::{Finding, Severity};
use engenho_import_target::{Phase, Progress};
use futures_util::future::LocalBoxFuture;

use crate::destination::{Destination, failure};
use crate::import::refuse_blockers;
use crate::inventory::Inventory;
use crate::verify::{self, Baseline};

/// The one blocker that cannot be forced, because two writers would corrupt the volume.
const VOLUME_IN_USE: &str = "volume-in-use";

/// A finish that has been checked, and has changed nothing yet.
pub struct Finish<'a> {
    target: &'a Destination,
    force: bool,
    findings: Vec<Finding>,
    baseline: Option<Baseline>,
}

impl<'a> Finish<'a> {
    /// Checks the objects and the volumes. `force` accepts that some are missing. The source need not be running.
    pub fn prepare(target: &'a Destination, force: bool) -> LocalBoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(async move {
            let (import, mut findings) = (target.import()?, Vec::new());
            let baseline = Baseline::read(target, &import.source).await.unwrap_or_else(|error| {
                findings.push(unverifiable(&error));
                None
            });
            if import.phase < Phase::Finishing {
                findings.extend(check_objects(import));
                findings.extend(engenho_import_volumes::check(&target.member).await?);
                match Inventory::read(&target.reader).await {
                    Ok(inventory) => {
                        findings.extend(crate::images::check(&inventory, baseline.as_ref(), Some(target)).await)
                    }
                    Err(error) => findings.push(Finding::new(
                        Severity::Warning,
                        "images-unchecked",
                        format!("failed to check the images that workloads need ({error:#})"),
                        "run `engenho import images` on each machine that ran the source",
                    )),
                }
            }
            for finding in findings
                .iter_mut()
                .filter(|finding| force && finding.code != VOLUME_IN_USE)
            {
                finding.severity = finding.severity.max(Severity::Warning);
            }
            Ok(Self {
                target,
                force,
                findings,
                baseline,
            })
        })
    }

    /// Probes the recorded addresses, and notes in the record which of them the source has left. Without this,
    /// `engenho import verify` cannot tell the source's answers from the new cluster's.
    pub fn probe_source(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let target = self.target;
            let is_open = target.import().is_ok_and(|import| import.phase < Phase::Finishing);
            let is_possible = is_open && refuse_blockers(self.findings.iter()).is_ok();
            let Some(baseline) = self.baseline.as_mut().filter(|_| is_possible) else {
                return;
            };
            let written = match verify::release(baseline, target.member.node.is_some()).await {
                Ok(finding) => {
                    self.findings.extend(finding);
                    baseline.write(target).await
                }
                Err(error) => Err(error),
            };
            self.findings.extend(written.err().as_ref().map(unverifiable));
        })
    }

    /// Returns whether there is a record for `engenho import verify`.
    pub fn can_verify(&self) -> bool {
        self.baseline.is_some()
    }

    /// Returns the results of the checks.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Returns the question that the user must confirm, or `None` after an earlier finish. Fails on a blocker.
    pub fn question(&self) -> anyhow::Result<Option<String>> {
        refuse_blockers(self.findings.iter())?;
        let import = self.target.import()?;
        let is_stuck = |finding: &Finding| finding.severity == Severity::Warning && finding.code.starts_with("image-");
        let images = match self.findings.iter().any(is_stuck) {
            true => " Some may not start, because their images are missing: see the warnings above.",
            false => "",
        };
        Ok((import.phase < Phase::Finishing).then(|| {
            format!(
                "This starts the imported workloads, and allows no further pass. Stop those of {} first, or they run twice.{images}",
                import.server
            )
        }))
    }

    /// Starts the controllers, and returns the state of the import. The workloads in `without_webhooks` do not wait for
    /// admission webhooks.
    pub fn run<'b>(&'b self, without_webhooks: &'b [String]) -> LocalBoxFuture<'b, anyhow::Result<Progress>> {
        Box::pin(async move {
            refuse_blockers(self.findings.iter())?;
            if self.target.import()?.phase < Phase::Finishing {
                engenho_import_volumes::take_over(&self.target.member).await?;
            }
            self.target
                .client
                .finish(self.force, without_webhooks)
                .await
                .map_err(failure)
        })
    }
}

fn unverifiable(error: &anyhow::Error) -> Finding {
    let problem = format!("`engenho import verify` may not be able to compare ({error:#})");
    Finding::new(
        Severity::Warning,
        "record-failed",
        problem,
        "check your sites yourself after the finish",
    )
}

fn check_objects(import: &Progress) -> Vec<Finding> {
    let again = "run `engenho import --from KUBECONFIG` again, or pass --force to go on without the missing objects";
    let mut findings = Vec::new();
    if import.phase < Phase::Copied {
        let problem = format!("pass {} of the import is not complete", import.pass);
        findings.push(Finding::new(Severity::Blocker, "pass-incomplete", problem, again));
    }
    if import.rejected.count > 0 {
        let problem = format!("the last pass could not store {}", import.rejected);
        findings.push(Finding::new(Severity::Blocker, "rejected", problem, again));
    }
    if import.orphans.count > 0 {
        let problem = format!("the owner or claim of {} is missing", import.orphans);
        let remedy = "they are kept; if the source changed during the last pass, import again";
        findings.push(Finding::new(Severity::Warning, "orphans", problem, remedy));
    }
    findings
}
