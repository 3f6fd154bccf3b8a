//! One run of `engenho import`: the checks and the report, then a pass that copies the objects.

use std::fmt;

use engenho_client::KubeContext;
use engenho_import_plan::{Decision, Finding, Plan, Report, Resource, Severity};
use engenho_import_target::{Begin, Written};
use engenho_import_volumes::{PlacementFlags, Progress, Volumes};
use foundation::failure::refused;
use futures_util::future::{LocalBoxFuture, try_join};
use serde::Serialize;
use serde_json::Value;

use crate::destination::{Destination, failure};
use crate::inputs::ImportOptions;
use crate::inventory::Inventory;
use crate::meter::Meter;
use crate::reader::{List, Reader};
use crate::stopped::Running;
use crate::verify::{self, RecordOptions};

/// Size of the JSON at which a batch is sent. Two batches are in memory.
const BATCH_BYTES: usize = 512 << 10;

/// An import that has been planned, and has changed nothing yet.
pub struct Import {
    source: Reader,
    rules: Rules,
    report: Report,
    inventory: Inventory,
    begin: Begin,
    /// The API groups that the source failed to serve.
    unavailable: Vec<String>,
}

struct Rules {
    plan: Plan,
    volumes: Volumes,
    running: Running,
}

/// The result of a pass, in numbers of objects.
#[derive(Debug, Default, Serialize)]
pub struct Copied {
    /// The number of the pass, from 1.
    pub number: u64,
    /// New objects.
    pub created: u64,
    /// Objects that replaced one of the same name.
    pub updated: u64,
    /// Objects that an earlier pass has stored as they are.
    pub unchanged: u64,
    /// Objects of an earlier pass that the source no longer has.
    pub removed: u64,
    /// Objects that the target could not store.
    pub rejected: u64,
    /// The report on the objects as this pass read them, with the target's findings.
    #[serde(skip)]
    pub report: Report,
}

impl Import {
    /// Reads the whole source and makes the report. A target that cannot take the import is refused before that, except
    /// in a dry run, which reports it.
    pub fn prepare<'a>(
        from: &'a KubeContext,
        target: Option<&'a Destination>,
        options: &'a ImportOptions,
        progress: Progress<'a>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(async move {
            let source = Reader::open(from).await?;
            let begin = Begin {
                source: source.uid("/api/v1/namespaces/kube-system").await?,
                server: source.server().to_owned(),
                ..Begin::default()
            };
            let obstacle = match target {
                Some(target) => target.obstacle(&source, &begin.source).await?,
                None => None,
            };
            if !options.is_dry_run
                && let Some(obstacle) = obstacle
            {
                return Err(refused(obstacle));
            }
            let discovery = source.discover().await?;
            let groups = discovery.unavailable.iter().filter_map(|api| api.split('/').next());
            let unavailable = groups.map(str::to_owned).collect();
            let mut survey = source.survey(discovery).await?.with_inputs(options.inputs());
            source.survey_kubelets(&mut survey).await;
            let plan = Plan::new(
                survey,
                target.map(Destination::target),
                engenho_routing::check_annotations,
            );
            source.check_access(plan.resources()).await?;
            let rules = Rules::gather(plan, &source, target, &options.placement).await?;
            let mut report = rules.plan.report();
            if let Some(obstacle) = &obstacle {
                let (problem, remedy) = obstacle.rsplit_once(": ").unwrap_or((obstacle, "use a new cluster"));
                report.add(Finding::new(Severity::Blocker, "target", problem, remedy));
            }
            let mut import = Self {
                source,
                rules,
                report,
                inventory: Inventory::default(),
                begin,
                unavailable,
            };
            import.count(Meter::new(progress)).await?;
            for finding in crate::images::check(&import.inventory, None, target).await {
                import.report.add(finding);
            }
            Ok(import)
        })
    }

    async fn count(&mut self, mut meter: Meter<'_>) -> anyhow::Result<()> {
        for node in self.rules.plan.source_nodes() {
            self.inventory.observe("Node", node, false);
        }
        for resource in self.rules.plan.resources() {
            let mut list = self.source.list(resource, None);
            let mut inventory = Inventory::wants(resource).then_some(&mut self.inventory);
            while let Some((batch, bytes)) = self
                .rules
                .batch(resource, &mut list, &mut self.report, inventory.as_deref_mut())
                .await?
            {
                self.begin.objects += batch.len() as u64;
                self.begin.bytes += bytes as u64;
                meter.tick(format_args!(
                    "checked {} objects; now at {}",
                    self.begin.objects,
                    resource.name()
                ));
            }
        }
        Ok(())
    }

    /// Returns the report.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Returns the question that the user must confirm. Fails if the report has a blocker.
    pub fn question(&self, target: &Destination) -> anyhow::Result<String> {
        refuse_blockers(self.report.findings())?;
        Ok(format!(
            "This copies {} objects from {} to {}, which starts no workload until `engenho import finish`. The source is only read.",
            self.begin.objects,
            self.source.server(),
            target.reader.server()
        ))
    }

    /// Records in the target how the source behaves, and returns the findings. A failure is one of them. Call it before
    /// [`Self::copy`], because a member's machine leads the addresses of imported Services to the target.
    pub fn record<'a>(&'a self, target: &'a Destination, options: RecordOptions) -> LocalBoxFuture<'a, Vec<Finding>> {
        Box::pin(async move {
            let recorded = verify::record(&self.inventory, &self.begin.source, target, options).await;
            recorded.unwrap_or_else(|error| {
                let problem =
                    format!("failed to record the source's behaviour for `engenho import verify` ({error:#})");
                vec![Finding::new(
                    Severity::Warning,
                    "record-failed",
                    problem,
                    "repeat the pass while the source still serves",
                )]
            })
        })
    }

    /// Reads the source again, and makes the target's objects match it.
    pub fn copy<'a>(
        &'a self,
        target: &'a Destination,
        progress: Progress<'a>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Copied>> {
        Box::pin(async move {
            refuse_blockers(self.report.findings())?;
            let number = target.client.begin(&self.begin).await.map_err(failure)?.pass;
            let mut copied = Copied {
                number,
                report: self.rules.plan.report(),
                ..Copied::default()
            };
            let (mut meter, total) = (Meter::new(progress), self.begin.objects);
            for resource in self.rules.plan.resources() {
                let mut list = self.source.list(resource, None);
                let mut next = self.rules.batch(resource, &mut list, &mut copied.report, None).await?;
                while let Some((batch, _)) = next {
                    let write = async { target.client.write(number, &batch).await.map_err(failure) };
                    let written;
                    (written, next) =
                        try_join(write, self.rules.batch(resource, &mut list, &mut copied.report, None)).await?;
                    copied.add(written);
                    let done = copied.created + copied.updated + copied.unchanged;
                    meter.tick(format_args!(
                        "copied {done} of {total} objects; now at {}",
                        resource.name()
                    ));
                }
            }
            // Both come before the end of the pass, because a complete pass allows the finish.
            refuse_blockers(copied.report.findings())?;
            for (path, patch) in self.rules.plan.patches() {
                target.member.patch(&path, &patch).await?;
            }
            let ended = target
                .client
                .end_pass(number, &self.unavailable)
                .await
                .map_err(failure)?;
            copied.removed = ended.removed.count;
            if copied.removed > 0 {
                let problem = format!(
                    "the source no longer has {}, which this pass removed here too",
                    ended.removed
                );
                let remedy = "if you deleted a workload only to stop it, create it again in the new cluster";
                copied
                    .report
                    .add(Finding::new(Severity::Note, "removed", problem, remedy));
            }
            Ok(copied)
        })
    }
}

impl Rules {
    async fn gather(
        plan: Plan,
        source: &Reader,
        target: Option<&Destination>,
        placement: &PlacementFlags,
    ) -> anyhow::Result<Self> {
        let (url, member) = (
            source.server().parse::<http::Uri>()?,
            target.map(|target| &target.member),
        );
        let host = url.host().unwrap_or_default();
        let volumes = engenho_import_volumes::survey(source, host, member, placement).await?;
        let running = match target.filter(|target| target.facts.import.is_some()) {
            Some(target) => Running::read(&target.reader, plan.resources()).await?,
            None => Running::default(),
        };
        Ok(Self { plan, volumes, running })
    }

    /// Returns the next objects to write, with their size in the source, or `None` at the end of the list.
    async fn batch(
        &self,
        resource: &Resource,
        list: &mut List<'_>,
        report: &mut Report,
        mut inventory: Option<&mut Inventory>,
    ) -> anyhow::Result<Option<(Vec<Value>, usize)>> {
        let mut rule = |object: &mut Value, report: &mut Report| match self.running.restore(resource, object, report) {
            Some(reason) => Decision::Change(vec![reason]),
            None => self.volumes.decide(object, report),
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some((mut object, size)) = list.next_sized().await?
        {
            let original = inventory.is_some().then(|| object.clone());
            let skip = match self.plan.decide_with(resource, &mut object, report, &mut rule) {
                Decision::Skip(reason) => Some(reason.code),
                _ => None,
            };
            if let Some((inventory, original)) = inventory.as_deref_mut().zip(original) {
                inventory.observe(&resource.kind, &original, matches!(skip, None | Some("derived")));
            }
            if skip.is_none() {
                batch.push(object);
                bytes += size;
            }
            // A write that is under way needs this thread too.
            tokio::task::consume_budget().await;
        }
        Ok((!batch.is_empty()).then_some((batch, bytes)))
    }
}

impl Copied {
    fn add(&mut self, written: Written) {
        self.created += written.created;
        self.updated += written.updated;
        self.unchanged += written.unchanged;
        self.rejected += written.rejected.len() as u64;
        for (code, remedy, problems) in [
            (
                "rejected",
                "correct or delete it in the source, and import again",
                written.rejected,
            ),
            (
                "stored-with-warning",
                "check the object in the new cluster",
                written.warnings,
            ),
        ] {
            for problem in problems {
                self.report.add_for(
                    Finding::new(Severity::Warning, code, problem.message, remedy),
                    &problem.object,
                );
            }
        }
    }
}

impl fmt::Display for Copied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "pass {}: {} created, {} updated, {} unchanged, {} removed, {} rejected",
            self.number, self.created, self.updated, self.unchanged, self.removed, self.rejected
        )
    }
}

/// Fails with the first blocker.
pub(crate) fn refuse_blockers<'a>(mut findings: impl Iterator<Item = &'a Finding>) -> anyhow::Result<()> {
    match findings.find(|finding| finding.severity == Severity::Blocker) {
        Some(finding) => Err(refused(format!("{}: {}", finding.problem, finding.remedy))),
        None => Ok(()),
    }
}
