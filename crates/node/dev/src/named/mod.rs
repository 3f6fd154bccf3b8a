//! The subcommands of `engenho dev`, which manage named clusters in the background.

mod contexts;
mod logs;
mod saves;
mod scaling;
mod state;
mod store;
pub(super) mod supervisor;
mod target;

use std::time::Duration;

use anyhow::Context;
use engenho_cli::effective::{ConfigKey, EffectiveConfig, Origin};
use engenho_cli::global::Common;
use engenho_cli::output::{
    CommandError, Output, OutputFlag, clean, note, plural, print, print_json, table, unencodable,
};
use engenho_cli::values;
use engenho_host::identity::has_been_member;
use foundation::Wait;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::json;

use self::store::{Named, Record, Store};
use super::access::shell_word;
use super::api_relay::{KUBECONFIG, read_kubeconfig};
use super::settings::Settings;
use super::{Binary, PERIOD, cleanup, cluster_dir, pods};
use crate::flags::{ClusterName, DevArgs, DevCommand, Selection};

pub(super) use self::target::redirect;

const DEFAULT_NAME: &str = "dev";

/// Runs a subcommand.
pub(super) async fn run(
    command: &DevCommand,
    common: &Common,
    flags: &EffectiveConfig,
    binary: &dyn Binary,
) -> Result<(), CommandError> {
    let store = Store::new(&common.data_dir, flags)?;
    let name_of = |name: &ClusterName| {
        let given = name.cluster.as_deref().or(common.dev_cluster());
        valid_name(given.unwrap_or(DEFAULT_NAME), flags)
    };
    // These commands lose data or interrupt pods, and their cluster is easily left out.
    let lock_chosen = async || {
        let cluster = existing(&store, &name_of(&ClusterName { cluster: None })?)?;
        if flags.origin("dev") == Origin::Default && is_another_users(&cluster) {
            return Err(CommandError::failed(
                format!("another user created the cluster {}", cluster.name),
                "pass --dev with the name of the cluster that you mean",
            ));
        }
        let lock = cluster.lock().await?.ok_or_else(|| missing(&store, &cluster.name))?;
        Ok((cluster, lock))
    };
    match command {
        DevCommand::Add { timeout, output } => {
            let (cluster, _lock) = lock_chosen().await?;
            Box::pin(scaling::add(&cluster, timeout.timeout.0, output)).await
        }
        DevCommand::Remove { member, force, output } => {
            let (cluster, _lock) = lock_chosen().await?;
            Box::pin(scaling::remove(&cluster, member.as_deref(), *force, output, binary)).await
        }
        DevCommand::Save {
            save,
            replace,
            delete,
            timeout,
            output,
        } => {
            let (cluster, _lock) = lock_chosen().await?;
            match *delete {
                true => saves::delete(&cluster, save, output).await,
                false => Box::pin(saves::save(&store, &cluster, save, *replace, timeout.timeout.0, output)).await,
            }
        }
        DevCommand::Reset { save, timeout, output } => {
            let (cluster, _lock) = lock_chosen().await?;
            Box::pin(saves::reset(&store, &cluster, save, timeout.timeout.0, output)).await
        }
        DevCommand::Create {
            name,
            timeout,
            merge,
            output,
            args,
        } => {
            let cluster = store.cluster(&name_of(name)?);
            let created = create(&store, &cluster, args, flags, binary.keys(), timeout.timeout.0, *merge).await;
            store.prune();
            created?;
            report_ready(&cluster, true, output).await
        }
        DevCommand::Start { name, timeout, output } => {
            let cluster = existing(&store, &name_of(name)?)?;
            let is_changed = start(&store, &cluster, timeout.timeout.0).await?;
            update_contexts(&cluster)?;
            report_ready(&cluster, is_changed, output).await
        }
        DevCommand::Stop { clusters, output } | DevCommand::Delete { clusters, output } => {
            let is_deletion = matches!(command, DevCommand::Delete { .. });
            let name = name_of(&clusters.name)?;
            let is_implied = !clusters.all && clusters.name.cluster.is_none() && flags.origin("dev") == Origin::Default;
            if is_implied && is_another_users(&store.cluster(&name)) {
                return Err(CommandError::failed(
                    format!("another user created the cluster {name}"),
                    "pass the name of the cluster that you mean",
                ));
            }
            let selected = select(&store, clusters, &name, is_deletion)?;
            let ended = end_all(&selected, is_deletion, output).await;
            store.prune();
            ended
        }
        DevCommand::List { output } => list(&store, output).await,
        DevCommand::Kubeconfig {
            name,
            path,
            merge,
            output,
        } => kubeconfig(&store, &name_of(name)?, *path, *merge, output).await,
        DevCommand::Logs { name, member, follow } => {
            logs::print(&existing(&store, &name_of(name)?)?, member.as_deref(), *follow).await
        }
    }
}

fn valid_name(name: &str, flags: &EffectiveConfig) -> Result<String, CommandError> {
    values::dns_label(name).map_err(|expected| {
        let source = flags.describe_origin("dev");
        CommandError::usage(
            format!("invalid cluster name {name:?} in {source}: {expected}"),
            "choose another name",
        )
    })
}

/// Returns root's cluster of this name, if the user has none.
fn belongs_to_root(store: &Store, name: &str) -> Option<Named> {
    let cluster = store.of_root()?.cluster(name);
    (cluster.exists() && !store.cluster(name).exists()).then_some(cluster)
}

/// Returns whether one user of sudo created the cluster, and another one runs this command.
fn is_another_users(cluster: &Named) -> bool {
    let creator = cluster.record().ok().and_then(|record| record.creator);
    matches!((creator, store::caller()), (Some(creator), Some(caller)) if creator != caller)
}

fn missing(store: &Store, name: &str) -> CommandError {
    match belongs_to_root(store, name) {
        Some(_) => CommandError::failed(
            format!("the cluster {name} belongs to root"),
            "run the command with sudo",
        ),
        None => CommandError::failed(
            format!("there is no cluster {name} in {}", store.dir.display()),
            format!("run `engenho dev list`, or `engenho dev create {name}`"),
        ),
    }
}

fn existing(store: &Store, name: &str) -> Result<Named, CommandError> {
    Some(store.cluster(name))
        .filter(Named::exists)
        .ok_or_else(|| missing(store, name))
}

fn warn(error: &anyhow::Error) {
    note(&clean(&format!("warning: {error:#}")));
}

fn to_json(value: impl Serialize) -> Result<serde_json::Value, CommandError> {
    serde_json::to_value(value).map_err(|error| unencodable(&error))
}

/// Starts the supervisor, and shows its notes.
async fn launch(store: &Store, cluster: &Named, timeout_s: u64) -> Result<(), CommandError> {
    let others = store.clusters()?.into_iter().filter(|other| other.name != cluster.name);
    let records = others.filter_map(|other| other.record().ok().filter(|record| record.is_created));
    let ports = records.filter_map(|record| record.api_port).collect();
    for line in supervisor::start(cluster, timeout_s, ports).await? {
        note(&clean(&line));
    }
    Ok(())
}

async fn create(
    store: &Store,
    cluster: &Named,
    args: &DevArgs,
    flags: &EffectiveConfig,
    keys: &[ConfigKey],
    timeout_s: u64,
    merge: bool,
) -> Result<(), CommandError> {
    let name = &cluster.name;
    for (flag, hint) in [
        ("dir", "use --data-dir, in which each named cluster gets a directory"),
        ("logs", "run `engenho dev logs --follow` instead"),
    ] {
        if flags.origin(flag) == Origin::Flag {
            return Err(CommandError::usage(
                format!("--{flag} does not apply to a named cluster"),
                hint,
            ));
        }
    }
    let settings = Settings::new(args, flags, keys, true)?;
    pods::disabled_reason(&settings)?;
    let shared = merge.then(contexts::default_file).transpose()?;
    let mut lock = store.reserve(cluster).await?;
    if cluster_dir::is_temporary(&cluster.dir) {
        // An earlier `create` was killed. The stop removes its directory.
        supervisor::stop(cluster, Signal::KILL).await?;
        drop(lock);
        lock = store.reserve(cluster).await?;
    }
    let _lock = lock;
    if is_another_users(cluster) {
        return Err(CommandError::failed(
            format!("the cluster {name} already exists, and another user created it"),
            "choose another name",
        ));
    }
    if cluster.exists() {
        return Err(CommandError::failed(
            format!("the cluster {name} already exists"),
            format!("run `engenho dev start {name}` to use it, or `engenho dev delete {name}` first"),
        ));
    }
    if std::fs::read_dir(&cluster.dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CommandError::failed(
            format!("{} has other files", cluster.dir.display()),
            "choose another name, or another --data-dir",
        ));
    }
    let record = Record {
        api_port: (flags.origin("base-port") != Origin::Default).then_some(settings.base_port),
        settings,
        is_created: false,
        pods_disabled: None,
        creator: store::caller(),
        reader: store::sudo_ids(),
        merged: Vec::new(),
    };
    let prepare = || {
        cluster_dir::set_temporary(&cluster.dir, !args.keep)?;
        cluster.save(&record)
    };
    if let Err(error) = prepare() {
        cleanup::remove_dir(&cluster.dir)?;
        return Err(error.into());
    }
    launch(store, cluster, timeout_s).await.map_err(|error| {
        error.or_hint(match args.keep {
            true => format!("see `engenho dev logs {name}`"),
            false => format!("run again with a longer --timeout, or with --keep and then `engenho dev logs {name}`"),
        })
    })?;
    if let Some(Err(error)) = shared.map(|file| add_context(cluster, file)) {
        if !args.keep {
            delete(cluster).await?;
        }
        return Err(CommandError::from(error).or_hint("fix that file, or omit --merge"));
    }
    Ok(())
}

/// Merges the context into a file, and records that for the deletion.
fn add_context(cluster: &Named, file: contexts::Shared) -> anyhow::Result<()> {
    let mut record = cluster.record()?;
    if !record.merged.contains(&file) {
        record.merged.push(file.clone());
        cluster.save(&record)?;
    }
    contexts::add(&file, &read_kubeconfig(&cluster.dir.join(KUBECONFIG))?)
}

/// Updates the files into which the context was merged, after a start.
fn update_contexts(cluster: &Named) -> anyhow::Result<()> {
    let access = read_kubeconfig(&cluster.dir.join(KUBECONFIG))?;
    let merged = cluster.record()?.merged;
    let updates = merged.iter().map(|file| contexts::update(file, &access));
    updates.filter_map(Result::err).for_each(|error| warn(&error));
    Ok(())
}

/// Brings a cluster to the state `running`. Returns false if it was in that state.
async fn start(store: &Store, cluster: &Named, timeout_s: u64) -> Result<bool, CommandError> {
    let name = &cluster.name;
    let _lock = cluster.lock().await?.ok_or_else(|| missing(store, name))?;
    let record = cluster.record()?;
    let see_logs = format!("see `engenho dev logs {name}`");
    match state::describe(cluster, false).await.state {
        "running" => return Ok(false),
        "degraded" if supervisor::signal(cluster, Signal::USR2)? => {
            let wait = Wait::new(format!("the cluster {name}"), Duration::from_secs(timeout_s)).every(PERIOD);
            let check = async || {
                state::check(cluster, &record)
                    .await
                    .map_err(|error| format!("{error:#}"))
            };
            let waited = wait.until(check).await;
            waited.map_err(|error| CommandError::failed(error.to_string(), see_logs))?;
            return Ok(true);
        }
        _ => {}
    }
    supervisor::stop(cluster, Signal::TERM).await?;
    existing(store, name)?;
    saves::finish_reset(cluster)?;
    if record.is_created
        && !cluster_dir::members(&cluster.dir)
            .iter()
            .any(|dir| has_been_member(dir))
    {
        note(&format!(
            "warning: the members of {name} have no data, so they form a new, empty cluster"
        ));
    }
    launch(store, cluster, timeout_s)
        .await
        .map_err(|error| error.or_hint(see_logs))?;
    Ok(true)
}

async fn report_ready(cluster: &Named, is_changed: bool, output: &OutputFlag) -> Result<(), CommandError> {
    let described = state::describe(cluster, true).await;
    if described.state != "running" {
        let message = format!(
            "the cluster {} became ready, but is now {}",
            cluster.name, described.state
        );
        return Err(CommandError::failed(message, ""));
    }
    if output.output == Output::Json {
        let mut value = to_json(described)?;
        value["changed"] = is_changed.into();
        return print_json(&value);
    }
    let (members, server) = (
        plural(described.members, "member"),
        described.server.unwrap_or_default(),
    );
    let pods = if described.pods { "" } else { " and no pods" };
    note(&format!(
        "the cluster {} is ready at {server}, with {members}{pods}",
        cluster.name
    ));
    print(&format!("export KUBECONFIG={}", shell_word(&cluster.kubeconfig())))
}

/// Returns the clusters to stop or delete. Under sudo, `--all` leaves those of other users alone.
fn select(store: &Store, selection: &Selection, name: &str, may_be_missing: bool) -> Result<Vec<Named>, CommandError> {
    if !selection.all || selection.name.cluster.is_some() {
        return match may_be_missing && belongs_to_root(store, name).is_none() {
            true => Ok(vec![store.cluster(name)]),
            false => Ok(vec![existing(store, name)?]),
        };
    }
    note_clusters_of_root(store);
    let mut all = store.clusters()?;
    all.retain(|cluster| {
        let is_own = store::caller().is_none_or(|uid| cluster.record().is_ok_and(|record| record.creator == Some(uid)));
        if !is_own {
            note(&format!(
                "skipping the cluster {}, which another user created",
                cluster.name
            ));
        }
        is_own
    });
    Ok(all)
}

/// Stops or deletes clusters. The failure of one does not spare the others.
async fn end_all(clusters: &[Named], is_deletion: bool, output: &OutputFlag) -> Result<(), CommandError> {
    let (mut ended, mut first_error) = (Vec::new(), None);
    for cluster in clusters {
        let end = async {
            let Some(_lock) = cluster.lock().await? else {
                return Ok(false);
            };
            match is_deletion {
                true => delete(cluster).await,
                false => supervisor::stop(cluster, Signal::TERM).await,
            }
        };
        let result: Result<bool, CommandError> = Box::pin(end).await;
        let (name, state) = (&cluster.name, if is_deletion { "deleted" } else { "stopped" });
        match result {
            Ok(is_changed) if output.output == Output::Json => {
                ended.push(json!({"name": name, "state": state, "changed": is_changed}));
            }
            Ok(true) => print(&format!("{state} the cluster {name}"))?,
            Ok(false) if is_deletion => print(&format!("there is no cluster {name} at {}", cluster.dir.display()))?,
            Ok(false) => print(&format!("the cluster {name} is already stopped"))?,
            Err(error) if first_error.is_some() => error.report(),
            Err(error) => first_error = Some(error),
        }
    }
    if output.output == Output::Json {
        print_json(&json!({ "clusters": ended }))?;
    }
    first_error.map_or(Ok(()), Err)
}

/// Deletes a locked cluster. Returns false if there is none. A directory with other files stays.
async fn delete(cluster: &Named) -> Result<bool, CommandError> {
    if !cluster.exists() && !cluster_dir::is_temporary(&cluster.dir) {
        return Ok(false);
    }
    if let Ok(access) = read_kubeconfig(&cluster.dir.join(KUBECONFIG)) {
        let recorded = cluster.record().map(|record| record.merged).unwrap_or_default();
        let files = recorded.into_iter().chain(contexts::default_file().ok());
        let removals = files
            .filter(|(path, _)| *path != cluster.kubeconfig())
            .map(|file| contexts::remove(&file, &access));
        removals.filter_map(Result::err).for_each(|error| warn(&error));
    }
    // The data is not needed, so nothing has to stop gracefully.
    let stop_removes_it = cluster_dir::is_temporary(&cluster.dir);
    supervisor::stop(cluster, Signal::KILL).await?;
    if !stop_removes_it {
        // If this command is killed, the next one must not start what remains. A full disk must not prevent the removal.
        let _ = cluster_dir::set_temporary(&cluster.dir, true);
        cleanup::remove_dir(&cluster.dir)?;
    }
    Ok(true)
}

fn note_clusters_of_root(store: &Store) {
    let clusters = store
        .of_root()
        .and_then(|root| root.clusters().ok())
        .unwrap_or_default();
    if !clusters.is_empty() {
        let names = Vec::from_iter(clusters.into_iter().map(|cluster| cluster.name)).join(", ");
        note(&format!("run the command with sudo for the clusters of root: {names}"));
    }
}

async fn list(store: &Store, output: &OutputFlag) -> Result<(), CommandError> {
    let clusters = store.clusters()?;
    let all = futures_util::future::join_all(clusters.iter().map(|cluster| state::describe(cluster, false))).await;
    note_clusters_of_root(store);
    if output.output == Output::Json {
        return print_json(&json!({ "clusters": to_json(all)? }));
    }
    let rows = all.iter().map(|one| {
        vec![
            one.name.clone(),
            one.state.to_owned(),
            one.members.to_string(),
            if one.pods { "yes" } else { "no" }.to_owned(),
            one.server.clone().unwrap_or_else(|| "-".to_owned()),
            one.kubeconfig
                .as_ref()
                .map_or_else(|| "-".to_owned(), |path| path.display().to_string()),
            match one.saves.is_empty() {
                true => "-".to_owned(),
                false => one.saves.join(","),
            },
        ]
    });
    print(&table(
        &["NAME", "STATE", "MEMBERS", "PODS", "API", "KUBECONFIG", "SAVES"],
        rows.collect(),
    ))?;
    for one in &all {
        if let Some(reason) = &one.reason {
            print(&clean(&format!("{}: {reason}", one.name)))?;
        }
    }
    Ok(())
}

async fn kubeconfig(
    store: &Store,
    name: &str,
    as_path: bool,
    merge: bool,
    output: &OutputFlag,
) -> Result<(), CommandError> {
    let of_root = belongs_to_root(store, name).filter(|cluster| cluster.kubeconfig().exists());
    let is_own = of_root.is_none();
    let cluster = of_root.map_or_else(|| existing(store, name), Ok)?;
    // A `create` or `start` in progress is about to write the file.
    let _lock = if is_own { cluster.lock().await? } else { None };
    // The user can change the other copy, so root does not read it.
    let source = if is_own {
        cluster.dir.join(KUBECONFIG)
    } else {
        cluster.kubeconfig()
    };
    let access = read_kubeconfig(&source).with_context(|| format!("the cluster {name} has no usable kubeconfig"))?;
    if is_own && cluster_dir::supervisor(&cluster.dir).is_none() {
        note(&format!("warning: the cluster {name} is not running"));
    }
    let mut path = cluster.kubeconfig();
    if merge {
        let file = contexts::default_file()?;
        path.clone_from(&file.0);
        match is_own {
            true => add_context(&cluster, file)?,
            false => contexts::add(&file, &access)?,
        }
    }
    let text = access.render().context("failed to render the kubeconfig")?;
    match (output.output == Output::Json, merge || as_path) {
        (true, true) => print_json(&json!({"path": path.to_string_lossy(), "context": access.context})),
        (true, false) => print_json(
            &engenho_yaml::decode(text.as_bytes())
                .context("invalid kubeconfig")?
                .value,
        ),
        (false, true) if merge => print(&format!("context {} written to {}", access.context, path.display())),
        (false, true) => print(&path.to_string_lossy()),
        (false, false) => print(&text),
    }
}
