//! `engenho import` and `engenho export`: confirmations and output.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use engenho_admin::api::GetStatus;
use engenho_admin::{Client, Target};
use engenho_client::KubeContext;
use engenho_import::{
    CarriedImages, Destination, Finding, Finish, ImageOptions, Import, ImportOptions, LocalMember, Outcome, Pass,
    PlacementFlags, RecordOptions, Report, Stage, TransferFlags, Verdict, Verification, VerifyOptions,
};
use engenho_settings::wire::GetSettings;
use foundation::file;
use foundation::paths::Paths;
use serde_json::{Value, json};

use super::{Invocation, Profile, Run, Scope, block_on, confirm, print_json};
use crate::cli::values::Seconds;
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print};

const LAST_STEP: &str = "to remove the source from a member's machine, run `engenho import uninstall-source` there: the \
    source's own uninstaller can delete volumes, even moved ones, through their mounts in /var/lib/kubelet";

/// Copy a k3s, kubeadm, k0s, MicroK8s or Talos cluster into this new cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho import --from k3s.yaml --dry-run  # see what would be copied, and what will not work\n  \
    engenho import --from k3s.yaml            # copy; repeat it to resume, or to copy changes\n  \
    engenho import images                     # copy the images, on each machine that ran the source\n  \
    engenho import finish                     # start the workloads, once the source's have stopped\n  \
    engenho import verify --wait 10m          # compare sites and workloads with the source's\n\n\
    The source is never changed. --kubeconfig and --context select the target.")]
#[command(subcommand_negates_reqs = true)]
pub struct ImportArgs {
    /// Kubeconfig of the cluster to copy, with the permission to read all objects
    #[arg(long, value_name = "KUBECONFIG", required = true)]
    pub from: Option<PathBuf>,
    /// Context in --from [default: its current context]
    #[arg(long, value_name = "NAME")]
    pub from_context: Option<String>,
    /// Only print the report; needs no engenho cluster
    #[arg(long)]
    pub dry_run: bool,
    /// File for the full report [default: a new one in the temporary directory]
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Time zone of the source's CronJobs that name none [default: this machine's, if the source's server runs here]
    #[arg(long, value_name = "ZONE", value_parser = engenho_import::time_zone)]
    pub time_zone: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Send no request to the source's sites and load balancers, so that `import verify` cannot compare their answers
    #[arg(long)]
    pub no_probes: bool,
    /// Record the source's behaviour afresh, even where it is worse than in an earlier pass
    #[arg(long)]
    pub replace_record: bool,
    #[command(flatten)]
    pub placement: PlacementFlags,
    #[command(flatten)]
    pub transfer: TransferFlags,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<ImportCommand>,
}

impl Run for ImportArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::MemberAndCluster)
            .hint("fix the cause and run the command again; an import resumes where it stopped")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(import(self, cx.data_dir(), &cx.target))
    }
}

/// Subcommands of `import`.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Copy the last changes of this machine's imported volumes, once the source's workloads have stopped
    #[command(after_help = "Examples:\n  \
        engenho import volumes --volumes-from ssh:root@\n  \
        engenho import volumes --move  # after the finish, and before you uninstall the source")]
    Volumes(ImportVolumesArgs),
    /// Copy the images that workloads need from the source's containerd on this machine
    #[command(after_help = "Examples:\n  \
        engenho import images         # on each machine that ran the source, which may be running or stopped\n  \
        engenho import images --pull  # on one member, while the source's registry and DNS still answer\n\n\
        Members share the images, and any pod can use them, even those that needed a pull secret.")]
    Images(ImportImagesArgs),
    /// End the import and start its workloads
    #[command(
        after_help = "Examples:\n  engenho import finish\n\nStop the source's workloads first, or they run twice."
    )]
    Finish(ImportFinishArgs),
    /// Compare sites, load balancers and workloads with the record of the source
    #[command(after_help = "Examples:\n  engenho import verify --wait 10m\n\n\
        The exit code is 1 if anything differs, or could not be checked before the move or now.")]
    Verify(ImportVerifyArgs),
    /// Uninstall k3s, RKE2, MicroK8s, k0s or kubeadm's node from this machine, and keep the volumes
    #[command(after_help = "Examples:\n  engenho import uninstall-source\n\n\
        This machine's member and its pods stop while the source's uninstaller runs.")]
    UninstallSource(ImportUninstallSourceArgs),
    /// Replace the cluster's Traefik or ingress-nginx with the built-in gateway
    #[command(after_help = "Examples:\n  engenho import gateway --dry-run\n  engenho import gateway --undo")]
    Gateway(ImportGatewayArgs),
}

/// Arguments of `import gateway`.
#[derive(Debug, Args)]
pub struct ImportGatewayArgs {
    /// Only print what would change for each Ingress and route
    #[arg(long, conflicts_with_all = ["undo", "yes"])]
    pub dry_run: bool,
    /// Go back to the earlier ingress controller
    #[arg(long)]
    pub undo: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import uninstall-source`.
#[derive(Debug, Args)]
pub struct ImportUninstallSourceArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Arguments of `import volumes`.
#[derive(Debug, Args)]
pub struct ImportVolumesArgs {
    /// Volumes to work on [default: all]
    #[arg(value_name = "VOLUME|NAMESPACE/CLAIM")]
    pub names: Vec<String>,
    /// Kubeconfig of the source, to read volumes through its pods
    #[arg(long, value_name = "KUBECONFIG")]
    pub from: Option<PathBuf>,
    /// Context in --from [default: its current context]
    #[arg(long, value_name = "NAME")]
    pub from_context: Option<String>,
    /// Move adopted volumes out of the source's directories, which its uninstaller deletes
    #[arg(long = "move")]
    pub moves: bool,
    #[command(flatten)]
    pub transfer: TransferFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import finish`.
#[derive(Debug, Args)]
pub struct ImportFinishArgs {
    /// Finish although objects or the data of volumes are missing
    #[arg(long)]
    pub force: bool,
    /// Deployment, StatefulSet or DaemonSet to start without the admission webhooks that are not ready; repeatable
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub without_webhooks: Vec<String>,
    /// Do not check whether the source's sites and load balancers still answer
    #[arg(long)]
    pub no_probes: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import images`.
#[derive(Debug, Args)]
pub struct ImportImagesArgs {
    /// Root directory of containerd [default: those of k3s, RKE2, k0s, MicroK8s and containerd itself]
    #[arg(long, value_name = "DIR")]
    pub containerd_root: Option<PathBuf>,
    /// Also copy the images that no workload names
    #[arg(long)]
    pub all: bool,
    /// Pull the needed images that cannot be copied and that no member has
    #[arg(long)]
    pub pull: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `import verify`.
#[derive(Debug, Args)]
pub struct ImportVerifyArgs {
    /// Repeat the comparison for up to this time, while waiting can improve it
    #[arg(long, value_name = "DURATION")]
    pub wait: Option<Seconds>,
    /// Compare only addresses and workloads, and send no request to sites and load balancers
    #[arg(long)]
    pub no_probes: bool,
    /// Confirm that no pod of the source runs, so that answers at its addresses are this cluster's
    #[arg(long)]
    pub source_stopped: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Write the cluster's objects as manifests for any Kubernetes cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho export --out manifests\n\n\
    The files contain all Secrets, unencrypted. They do not contain the data of volumes.")]
pub struct ExportArgs {
    /// New or empty directory for the manifests
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Run for ExportArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint("check that --out is a writable directory, and see `engenho status`")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(export(self, &cx.target))
    }
}

/// Runs `import` or one of its subcommands.
async fn import(mut args: ImportArgs, data_dir: &Path, target: &Target) -> Result<(), CommandError> {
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
            let imported = async { Ok(destination.await?.needed_directories().await?) };
            Box::pin(engenho_install::uninstall_source(args.yes, data_dir, target, imported)).await
        }
        Some(ImportCommand::Gateway(args)) => Box::pin(super::import_gateway::run(&args, &destination.await?)).await,
        None if args.dry_run => dry_run(&args, &from, Some(&destination.await?)).await,
        None => copy(args, from, &destination.await?).await,
    }
}

async fn destination(data_dir: &Path, target: &Target) -> Result<Destination, CommandError> {
    let inventory = engenho_pods::volume_inventory(&Paths::new(data_dir));
    let context = admin_context(target).await?;
    let local = local_member(data_dir).await?;
    Ok(Destination::open(&context, local, inventory).await?)
}

/// Runs `export`.
async fn export(args: ExportArgs, target: &Target) -> Result<(), CommandError> {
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

/// Plans the import, and prints the report's summary unless the output is JSON.
async fn prepare(args: &ImportArgs, from: &KubeContext, target: Option<&Destination>) -> Result<Import, CommandError> {
    let mut options = ImportOptions {
        placement: args.placement.clone(),
        is_dry_run: args.dry_run,
        time_zone: args.time_zone.clone(),
        k3s_advice: Some(crate::cli::k3s::flag_advice),
        ..ImportOptions::default()
    };
    if let Some(target) = target {
        let stored = target.admin().call(&GetSettings).await?.settings;
        options
            .stored_settings
            .extend(stored.into_iter().map(|(key, stored)| (key, stored.value)));
    }
    let import = Import::prepare(from, target, &options, &progress).await?;
    let is_json = args.output.output == Output::Json;
    if is_json && args.report.is_none() {
        return Ok(import);
    }
    let usual = || std::env::temp_dir().join(format!("engenho-import-{}.txt", std::process::id()));
    let path = args.report.clone().unwrap_or_else(usual);
    // The rename would replace a device such as /dev/stdout.
    let written = match args.report {
        Some(_) => write_private(&path, &import.report().to_string()),
        None => file::replace(&path, import.report().to_string(), file::PRIVATE),
    };
    written.map_err(|error| {
        let problem = format!("failed to write the report to {}: {error}", path.display());
        CommandError::failed(problem, "name another file with --report")
    })?;
    if !is_json {
        print(&format!(
            "{}\nfull report: {}",
            import.report().summary(),
            path.display()
        ))?;
    }
    Ok(import)
}

/// Writes a file in place. Only its owner can read a new one.
fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(file::PRIVATE);
    options.open(path)?.write_all(text.as_bytes())
}

async fn dry_run(args: &ImportArgs, from: &KubeContext, target: Option<&Destination>) -> Result<(), CommandError> {
    let import = prepare(args, from, target).await?;
    let scope = if target.is_some() {
        ""
    } else {
        " without a target cluster"
    };
    match args.output.output {
        Output::Json => print_json(&report_json(import.report())),
        _ => print(&format!("this was a dry run{scope}; nothing was changed")),
    }
}

async fn copy(args: ImportArgs, from: KubeContext, target: &Destination) -> Result<(), CommandError> {
    let is_json = args.output.output == Output::Json;
    let import = prepare(&args, &from, Some(target)).await?;
    if is_json && import.report().is_blocked() {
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
    print(&format!("{}: {}", finding.severity, finding.problem))?;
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
    engenho_cli::output::note(&clean(line));
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn new_report_file_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("report");
        write_private(&path, "longer").unwrap();
        write_private(&path, "text").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "text");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
