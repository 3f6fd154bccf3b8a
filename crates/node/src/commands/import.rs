//! `engenho import` and `engenho export`: confirmations and output.

use std::path::Path;
use std::time::Duration;

use engenho_admin::api::GetStatus;
use engenho_admin::{Client, Target};
use engenho_client::KubeContext;
use engenho_import::{
    CarriedImages, Destination, Finding, Finish, ImageOptions, Import, LocalMember, Outcome, Pass, RecordOptions,
    Report, Stage, Verdict, Verification, VerifyOptions,
};
use foundation::paths::Paths;
use serde_json::{Value, json};

use super::{confirm, print_json};
use crate::cli::{
    ExportArgs, ImportArgs, ImportCommand, ImportFinishArgs, ImportImagesArgs, ImportVerifyArgs, ImportVolumesArgs,
    Output,
};
use crate::output::{CommandError, clean, print};

const LAST_STEP: &str = "to remove the source from a member's machine, run `engenho import uninstall-source` there: the \
    source's own uninstaller can delete volumes, even moved ones, through their mounts in /var/lib/kubelet";

/// Runs `import` or one of its subcommands.
pub(crate) async fn import(mut args: ImportArgs, data_dir: &Path, target: &Target) -> Result<(), CommandError> {
    let from = KubeContext {
        path: args.from.take().unwrap_or_default(),
        name: args.from_context.take(),
    };
    if args.dry_run && args.command.is_some() {
        return Err(CommandError::usage(
            "--dry-run does not apply to a subcommand",
            "run `engenho import --from KUBECONFIG --dry-run`",
        ));
    }
    if args.dry_run && matches!(target, Target::Member(_)) && !engenho_admin::is_answered(data_dir) {
        return dry_run(&args, &from, None).await;
    }
    let destination = Box::pin(destination(data_dir, target));
    match args.command {
        Some(ImportCommand::Volumes(args)) => volumes(args, &destination.await?).await,
        Some(ImportCommand::Images(args)) => images(args, data_dir, &destination.await?).await,
        Some(ImportCommand::Verify(args)) => verify(&args, &destination.await?).await,
        Some(ImportCommand::Finish(args)) => finish(&args, &destination.await?).await,
        Some(ImportCommand::UninstallSource(args)) => {
            Box::pin(super::install::uninstall_source(&args, data_dir, target)).await
        }
        Some(ImportCommand::Gateway(args)) => Box::pin(super::import_gateway::run(&args, &destination.await?)).await,
        None if args.dry_run => dry_run(&args, &from, Some(&destination.await?)).await,
        None => copy(args, from, &destination.await?).await,
    }
}

pub(super) async fn destination(data_dir: &Path, target: &Target) -> Result<Destination, CommandError> {
    let inventory = engenho_pods::volume_inventory(&Paths::new(data_dir));
    let context = admin_context(target).await?;
    let local = local_member(data_dir).await?;
    Ok(Destination::open(&context, local, inventory).await?)
}

/// Runs `export`.
pub(crate) async fn export(args: ExportArgs, target: &Target) -> Result<(), CommandError> {
    let report = engenho_import::export(&admin_context(target).await?, &args.out, &progress).await?;
    match args.output.output {
        Output::Json => print_json(&json!(report)),
        _ => print(&format!(
            "{report}\nwrote the manifests to {}; they contain all Secrets, unencrypted",
            args.out.display()
        )),
    }
}

async fn admin_context(target: &Target) -> Result<KubeContext, CommandError> {
    let path = match target {
        Target::Cluster(context) => return Ok(context.clone()),
        Target::Member(data_dir) => Client::connect(data_dir)
            .await
            .map(|_| data_dir.join("admin.kubeconfig"))?,
    };
    match path.exists() {
        true => Ok(KubeContext { path, name: None }),
        false => Err(CommandError::failed(
            "this member has no administrator's kubeconfig",
            "run the command on a control member, or pass --kubeconfig",
        )),
    }
}

/// Returns this machine's member. It also counts with --kubeconfig, which a member of the class node needs.
async fn local_member(data_dir: &Path) -> Result<Option<LocalMember>, CommandError> {
    let Ok(client) = Client::connect(data_dir).await else {
        return Ok(None);
    };
    let status = client.call(&GetStatus).await?.cluster;
    let own = status.members.iter().find(|member| member.is_self);
    Ok(own.map(|member| LocalMember {
        cluster: status.cluster_id.to_string(),
        name: member.name.clone(),
    }))
}

async fn dry_run(args: &ImportArgs, from: &KubeContext, target: Option<&Destination>) -> Result<(), CommandError> {
    let import = Import::prepare(from, target, &args.placement, true, &progress).await?;
    let scope = if target.is_some() {
        ""
    } else {
        " without a target cluster"
    };
    match args.output.output {
        Output::Json => print_json(&report_json(import.report())),
        _ => print(&format!(
            "{}\nthis was a dry run{scope}; nothing was changed",
            import.report()
        )),
    }
}

async fn copy(args: ImportArgs, from: KubeContext, target: &Destination) -> Result<(), CommandError> {
    let is_json = args.output.output == Output::Json;
    let import = Import::prepare(&from, Some(target), &args.placement, false, &progress).await?;
    if !is_json {
        print(&import.report().to_string())?;
    } else if import.report().is_blocked() {
        print_json(&report_json(import.report()))?;
    }
    let question = import.question(target)?;
    if !args.yes {
        let probes = match args.no_probes {
            true => "",
            false => {
                " Its sites and load balancers get a few requests without credentials, unless you pass --no-probes."
            }
        };
        confirm("importing a cluster", &(question + probes), "type `yes` to import")?;
    }
    let mut options = RecordOptions::default();
    (options.no_probes, options.replace) = (args.no_probes, args.replace_record);
    let recorded = import.record(target, options).await;
    let mut copied = import.copy(target, &progress).await?;
    recorded.into_iter().for_each(|finding| copied.report.add(finding));
    if !is_json {
        let is_new = |new: &&Finding| import.report().findings().all(|old| old.problem != new.problem);
        copied.report.findings().filter(is_new).try_for_each(print_finding)?;
        print(&copied.to_string())?;
    }
    let pass = Pass {
        stage: Stage::Early,
        flags: args.transfer,
        only: Vec::new(),
        kubeconfig: Some(from.path),
        context: from.name,
    };
    let outcomes = target.transfer_volumes(&pass, &progress).await?;
    let mut summary = report_json(&copied.report);
    summary["pass"] = json!(copied);
    print_volumes(&outcomes, is_json.then_some(summary))?;
    let volumes = if outcomes.is_empty() {
        ""
    } else {
        "`engenho import volumes` and "
    };
    match copied.rejected {
        0 if is_json => Ok(()),
        0 => print(&format!(
            "no workload runs here yet: stop those of the source, then run {volumes}`engenho import finish`"
        )),
        count => Err(CommandError::failed(
            format!("failed to store {count} of the objects"),
            "correct them in the source and import again, or go on without them with `engenho import finish --force`",
        )),
    }
}

async fn volumes(args: ImportVolumesArgs, target: &Destination) -> Result<(), CommandError> {
    let pass = Pass {
        stage: target.volume_stage()?,
        flags: args.transfer,
        only: args.names,
        kubeconfig: args.from,
        context: args.from_context,
    };
    let outcomes = match args.moves {
        true => target.move_volumes(&pass, &progress).await?,
        false => target.transfer_volumes(&pass, &progress).await?,
    };
    match args.output.output {
        Output::Json => print_volumes(&outcomes, Some(json!({}))),
        _ if outcomes.is_empty() => print("no imported volume needs this step"),
        _ if args.moves => print_volumes(&outcomes, None).and_then(|()| print(LAST_STEP)),
        _ => print_volumes(&outcomes, None),
    }
}

async fn finish(args: &ImportFinishArgs, target: &Destination) -> Result<(), CommandError> {
    let is_json = args.output.output == Output::Json;
    let mut finish = Finish::prepare(target, args.force).await?;
    if !args.no_probes {
        finish.probe_source().await;
    }
    if !is_json {
        finish.findings().iter().try_for_each(print_finding)?;
    }
    if let Some(question) = finish.question()?.filter(|_| !args.yes) {
        confirm("finishing an import", &question, "type `yes` to start the workloads")?;
    }
    let import = finish.run(&args.without_webhooks).await?;
    if is_json {
        return print_json(&json!({"import": import, "findings": finish.findings()}));
    }
    import.grants.iter().try_for_each(|line| print(&clean(line)))?;
    if !import.webhooks.is_empty() {
        print(&clean(&format!(
            "these admission webhooks are still starting: {}",
            import.webhooks.join(", ")
        )))?;
        print("if one needs a workload that waits for it, repeat this command with --without-webhooks NAMESPACE/NAME")?;
    }
    let verify = match finish.can_verify() {
        true => "compare the sites, load balancers and workloads with the source's: `engenho import verify --wait 10m`",
        false => {
            "there is no record of the source's behaviour for `engenho import verify`, so check your sites yourself"
        }
    };
    print(&format!(
        "finished the import of {} objects; follow the workloads with `kubectl get pods -A --watch`\n{verify}\n{LAST_STEP}",
        import.objects
    ))
}

async fn images(args: ImportImagesArgs, data_dir: &Path, target: &Destination) -> Result<(), CommandError> {
    let mut options = ImageOptions::default();
    (options.root, options.all, options.pull) = (args.containerd_root, args.all, args.pull);
    let carried = CarriedImages::run(target, data_dir, &options, &progress).await?;
    if args.output.output == Output::Json {
        print_json(&json!(carried))?;
    } else {
        carried
            .images
            .iter()
            .try_for_each(|image| print(&clean(&image.to_string())))?;
        carried.findings.iter().try_for_each(print_finding)?;
        if carried.images.is_empty() {
            print("this machine has none of the images that workloads need")?;
        } else if carried.images.iter().any(|image| image.result == "copied") {
            print("any pod can use the copied images, even those that needed a pull secret")?;
        }
    }
    match carried.images.iter().filter(|image| image.error.is_some()).count() {
        0 => Ok(()),
        count => Err(CommandError::failed(
            format!("failed to take {count} of the images"),
            "run the command on another machine that has them, or add --pull while their registry answers",
        )),
    }
}

async fn verify(args: &ImportVerifyArgs, target: &Destination) -> Result<(), CommandError> {
    let mut options = VerifyOptions::default();
    (options.no_probes, options.source_stopped) = (args.no_probes, args.source_stopped);
    options.wait = Duration::from_secs(args.wait.as_ref().map_or(0, |wait| wait.0));
    let verification = Verification::run(target, options, &progress).await?;
    match args.output.output {
        Output::Json => print_json(&json!(verification))?,
        _ => verification
            .to_string()
            .lines()
            .try_for_each(|line| print(&clean(line)))?,
    }
    match [Verdict::Different, Verdict::Unchecked].map(|result| verification.count(result)) {
        _ if verification.verified => Ok(()),
        [0, 0] => Err(CommandError::failed(
            "nothing could be compared with the source",
            "check your sites and workloads yourself",
        )),
        [different, unchecked] => Err(CommandError::failed(
            format!("the move is not verified: {different} different, {unchecked} unchecked"),
            "check each listed object; while pods are starting, repeat the command with --wait 10m",
        )),
    }
}

/// Prints the outcomes as lines, or as a field of `summary`. Fails if one has failed.
fn print_volumes(outcomes: &[Outcome], summary: Option<Value>) -> Result<(), CommandError> {
    match summary {
        Some(mut summary) => {
            summary["volumes"] = json!(outcomes);
            print_json(&summary)?;
        }
        None => outcomes.iter().try_for_each(|outcome| print(&outcome.to_string()))?,
    }
    match outcomes.iter().find(|outcome| outcome.is_failure) {
        Some(outcome) => Err(anyhow::anyhow!("volume {outcome}").into()),
        None => Ok(()),
    }
}

pub(super) fn print_finding(finding: &Finding) -> Result<(), CommandError> {
    let severity = format!("{:?}", finding.severity).to_lowercase();
    print(&format!("{severity}: {}", finding.problem))?;
    if finding.count > 0 {
        let more = match finding.count.saturating_sub(finding.examples.len() as u64) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        print(&format!("  affects: {}{more}", finding.examples.join(", ")))?;
    }
    print(&format!("  remedy: {}", finding.remedy))
}

fn report_json(report: &Report) -> Value {
    let mut json = json!(report);
    json["blocked"] = report.is_blocked().into();
    json
}

pub(super) fn progress(line: &str) {
    super::snapshot::note(&clean(line));
}
