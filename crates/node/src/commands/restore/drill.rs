//! `engenho restore --drill`: the restore of a recovery point into a sandbox, beside production.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use engenho_admin::api::GetStatus;
use engenho_cli::values::Seconds;
use engenho_client::{Client, KubeContext};
use engenho_dev::sandbox::{self, Sandbox};
use engenho_points::Kit;
use engenho_points::calls::GetKit;
use engenho_restore_drill::{Observation, Plan, Progress, Report, Resources, Source};
use foundation::clock::now_ms;
use foundation::paths::Paths;
use serde_json::json;

use super::Options;
use crate::cli::Output;
use crate::commands::{Invocation, block_on, confirm, print_json};
use crate::output::{CommandError, clean, note, print};

/// Interval between the looks at the drill's member, and the time that one may take.
const PERIOD: Duration = Duration::from_millis(500);
const LOOK_DEADLINE: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(300);

/// The flags that only `--drill` has.
#[derive(Debug, Args)]
#[group(id = "drill-flags")]
pub(super) struct Flags {
    /// With --drill, the time after which it fails if no further pod becomes ready [default: 5m]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<Seconds>,
}

pub(super) fn run(kit: Option<&Path>, flags: &Flags, options: &Options, cx: &Invocation) -> Result<(), CommandError> {
    if !options.dry_run && !rustix::process::geteuid().is_root() {
        return Err(CommandError::usage(
            "a drill requires root",
            "run the command with sudo",
        ));
    }
    let kit = kit.map(Kit::read).transpose()?;
    let timeout = flags.timeout.map_or(TIMEOUT, |it| Duration::from_secs(it.0));
    block_on(Box::pin(drill(kit, timeout, options, cx.data_dir())))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

async fn own_kit(data_dir: &Path) -> Result<Kit, CommandError> {
    let client = engenho_admin::Client::connect(data_dir).await;
    let client = client.map_err(|error| CommandError {
        hint: "run this on a control member, or pass --kit FILE".to_owned(),
        ..error.into()
    })?;
    client.call(&GetKit {}).await?.ok_or_else(|| {
        CommandError::failed(
            "this cluster has no backup to test",
            "run `engenho config set backup DESTINATION`, and then `engenho backup now`",
        )
    })
}

async fn drill(kit: Option<Kit>, timeout: Duration, options: &Options, data_dir: &Path) -> Result<(), CommandError> {
    let has_kit_file = kit.is_some();
    let kit = match kit {
        Some(kit) => kit,
        None => own_kit(data_dir).await?,
    };
    let scratch = sandbox::base_dir().await?;
    let resources = Resources::measure(&scratch, data_dir)?;
    let (at_ms, images, dir) = (
        options.at.map(|at| at.unix_ms),
        Paths::new(data_dir).images,
        scratch.clone(),
    );
    let (source, plan) = blocking(move || {
        let source = match Source::open(kit, at_ms, &images) {
            Err(error) if has_kit_file => return Err(engenho_points::Destination::advise_on_kit(error)),
            opened => opened?,
        };
        let plan = source.plan(&dir)?;
        Ok((Arc::new(source), Arc::new(plan)))
    })
    .await?;
    let is_json = options.output.output == Output::Json;
    match (is_json, options.dry_run) {
        (true, true) => print_json(&json!(*plan))?,
        (true, false) => note(&plan.text(&scratch)),
        (false, _) => print(&plan.text(&scratch))?,
    }
    resources.admit(&plan)?;
    if options.dry_run {
        return Ok(());
    }
    if !options.yes {
        confirm("a drill", "Start the drill?", "run the command again to start it")?;
    }
    let measure = || Resources::measure(&scratch, data_dir);
    let report = sandbox::run(&plan.member, Vec::from_iter(source.directory()?), async |sandbox| {
        let progress = Progress::new(&plan, now_ms(), timeout);
        let _gateway = restore(&source, &plan, sandbox).await?;
        let resources = measure()?;
        sandbox.start(&resources.kubelet_config())?;
        let report = follow(sandbox, &plan, progress, &measure).await;
        note("removing the drill");
        report
    })
    .await?;
    let stored = store(&report, &source.destination.kit().cluster_id, data_dir).await;
    match is_json {
        true => print_json(&json!(report))?,
        false => print(&format!("\n{}", report.text()))?,
    }
    if let Err(error) = stored {
        note(&clean(&format!(
            "warning: `engenho status` will not show this drill: {error:#}"
        )));
    }
    match &report.record.failure {
        None => Ok(()),
        Some(failure) => Err(CommandError::failed(
            format!("the drill failed ({failure})"),
            "fix the cause, then run `engenho backup now` and repeat the drill",
        )),
    }
}

/// Prepares the sandbox's data directory. The result keeps the repository within the member's reach.
async fn restore(source: &Arc<Source>, plan: &Arc<Plan>, sandbox: &Sandbox) -> Result<impl Sized + use<>> {
    note("restoring the cluster's state");
    let (inner_kit, gateway) = source.share(sandbox.listen()?)?;
    let (source, plan, dir) = (Arc::clone(source), Arc::clone(plan), sandbox.data_dir().to_owned());
    blocking(move || {
        let restore = engenho_restore_kit::Plan::new(&source.destination, source.point.clone(), &dir)?;
        restore.drill(inner_kit).execute(None)?;
        std::fs::write(dir.join(engenho_pods::drill::MARKER), "")?;
        source.copy_images(&plan, &Paths::new(&dir).images)
    })
    .await?;
    Ok(gateway)
}

async fn connect(context: &KubeContext) -> Result<Client> {
    Ok(kube::Client::try_from(context.load().await?)?.into())
}

async fn observe(sandbox: &Sandbox, api: &mut Option<Client>, node: &str) -> Result<Observation> {
    let status = engenho_admin::Client::new(sandbox.data_dir()).call(&GetStatus).await?;
    let client = match api.take() {
        Some(client) => client,
        None => connect(&sandbox.kube_context().await?).await?,
    };
    let seen = Observation::read(status.findings, &client, node).await?;
    *api = Some(client);
    Ok(seen)
}

/// Watches the member until the drill is over. Fails if production's reserves are at risk.
async fn follow(
    sandbox: &mut Sandbox,
    plan: &Plan,
    mut progress: Progress<'_>,
    measure: &dyn Fn() -> Result<Resources>,
) -> Result<Report, CommandError> {
    let mut api = None;
    let mut shown = String::new();
    let mut has_low_priority = false;
    loop {
        measure()?.check_reserves()?;
        if let Err(error) = sandbox.check() {
            let mut report = progress.report();
            report.record.failure = Some(error.message);
            return Ok(report);
        }
        has_low_priority = has_low_priority || sandbox.lower_priority();
        let seen = tokio::time::timeout(LOOK_DEADLINE, observe(sandbox, &mut api, &plan.member)).await;
        let seen = seen.ok().and_then(Result::ok);
        if progress.update(seen.as_ref(), now_ms()) {
            let mut report = progress.report();
            if seen.is_none() {
                report.record.failure = Some(format!(
                    "the member does not answer; it logged: {}",
                    sandbox.last_line()
                ));
            }
            return Ok(report);
        }
        let line = match seen.as_ref().map(Observation::restoring) {
            None => "waiting for the member".to_owned(),
            Some(Some(restoring)) => clean(restoring),
            Some(None) => progress.line(),
        };
        if line != shown {
            note(&line);
            shown = line;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Stores the result in the cluster of this machine's member, if the point is of that cluster.
async fn store(report: &Report, cluster_id: &str, data_dir: &Path) -> Result<()> {
    let store = async {
        let status = engenho_admin::Client::new(data_dir).call(&GetStatus).await;
        let is_own = status.is_ok_and(|status| status.cluster.cluster_id.to_string() == cluster_id);
        anyhow::ensure!(is_own, "no member of its cluster runs on this machine");
        let context = KubeContext {
            path: data_dir.join("admin.kubeconfig"),
            name: None,
        };
        report.record.store(&connect(&context).await?).await
    };
    let stored = tokio::time::timeout(LOOK_DEADLINE, store).await;
    stored.context("the API does not answer")?
}
