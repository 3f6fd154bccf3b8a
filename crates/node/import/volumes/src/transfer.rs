//! A pass over the imported volumes of this machine.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail, ensure};
use engenho_import_plan::Severity;
use foundation::escape::clean;
use foundation::human::bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;

use crate::check::{MISSING, awaits_exchange, empty_warning, inspect};
use crate::copy::{Meter, Source, Staging, has_entries, local_directory};
use crate::flags::{Route, TransferFlags, Transport, usage};
use crate::member::{Imported, Member};
use crate::record::{Method, State, claim, is_called};
use crate::{Progress, takeover};

const LAST_PASS: &str = "stop its workload in the source, then run `engenho import volumes`";

/// The point of an import at which a pass runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The source's workloads may still run, so no volume becomes ready.
    Early,
    /// The user has stopped the source's workloads.
    Last,
    /// Workloads run in the target, so no existing volume is written.
    Finished,
}

/// The options of a pass.
#[derive(Debug, Clone)]
pub struct Pass {
    /// The point of the import.
    pub stage: Stage,
    /// The ways to the data.
    pub flags: TransferFlags,
    /// Names of volumes or claims. Empty for all.
    pub only: Vec<String>,
    /// The source's kubeconfig, for reading through pods.
    pub kubeconfig: Option<PathBuf>,
    /// The context in that kubeconfig.
    pub context: Option<String>,
}

/// The result of a pass for one volume.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Name of the PersistentVolume.
    pub volume: String,
    /// Its claim, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    /// Its node in the target.
    pub node: String,
    /// True if pods may use it.
    #[serde(rename = "ready")]
    pub is_ready: bool,
    /// True if the pass did not do its job.
    #[serde(rename = "failed")]
    pub is_failure: bool,
    /// Amount of data that this pass has transferred.
    pub copied_bytes: u64,
    /// The result and the next step.
    pub message: String,
}

impl Outcome {
    pub(crate) fn new(volume: &Imported, meter: &Meter<'_>, result: Result<String>) -> Self {
        Self {
            volume: volume.name().into(),
            claim: claim(&volume.object),
            node: volume.record.node.clone(),
            is_ready: volume.record.state.is_ready(),
            is_failure: result.is_err(),
            copied_bytes: meter.copied_bytes,
            message: result.unwrap_or_else(|error| format!("{error:#}")),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}: {}",
            clean(self.claim.as_ref().unwrap_or(&self.volume)),
            clean(&self.message)
        )
    }
}

impl Pass {
    /// Returns the volumes of this pass. A name that matches nothing is an error.
    pub(crate) fn select(&self, mut volumes: Vec<Imported>) -> Result<Vec<Imported>> {
        let is_meant =
            |volume: &Imported, name: &str| is_called(&volume.object, name) || volume.record.origin.node == name;
        let subjects = self
            .flags
            .volumes_from
            .iter()
            .filter_map(|route| route.subject.as_ref());
        if let Some(name) = subjects
            .chain(&self.only)
            .find(|name| !volumes.iter().any(|volume| is_meant(volume, name)))
        {
            return Err(usage(format!(
                "no imported volume matches {name}: give a PersistentVolume, a NAMESPACE/CLAIM or a node of the source"
            )));
        }
        volumes.retain(|volume| self.only.is_empty() || self.only.iter().any(|name| is_meant(volume, name)));
        Ok(volumes)
    }

    /// Returns the most specific route to a volume, among the flags and the route of the previous pass. A flag wins a tie.
    fn route(&self, volume: &Imported) -> Option<Route> {
        let previous = volume.record.route.as_ref().and_then(|route| route.parse().ok());
        let ranked = previous
            .into_iter()
            .chain(self.flags.volumes_from.clone())
            .filter_map(|route| {
                let rank = match &route.subject {
                    None => 0,
                    Some(name) if is_called(&volume.object, name) => 2,
                    Some(name) if *name == volume.record.origin.node => 1,
                    Some(_) => return None,
                };
                Some((rank, route))
            });
        ranked.max_by_key(|(rank, _)| *rank).map(|(_, route)| route)
    }

    /// Returns the volumes whose search below a directory finds that of another volume, each with that directory.
    fn ambiguous(&self, member: &Member, volumes: &[Imported]) -> BTreeMap<String, PathBuf> {
        let mut readers: BTreeMap<PathBuf, Vec<(&Imported, bool)>> = BTreeMap::new();
        for volume in volumes {
            if member.holds(volume)
                && let Some(route) = self.route(volume)
                && let Transport::Directory(given) = &route.transport
                && let Ok(found) = local_directory(&route, given, volume)
            {
                let is_searched = found != *given;
                readers.entry(found).or_default().push((volume, is_searched));
            }
        }
        let mut ambiguous = BTreeMap::new();
        for (found, readers) in readers {
            for (volume, is_searched) in &readers {
                if *is_searched
                    && readers
                        .iter()
                        .any(|(other, _)| other.record.origin != volume.record.origin)
                {
                    ambiguous.insert(volume.name().to_owned(), found.clone());
                }
            }
        }
        ambiguous
    }
}

/// Copies or checks the volumes of this machine, and reports the others. One volume's failure does not stop the rest.
pub fn transfer<'a>(member: &'a Member, pass: &'a Pass, progress: Progress<'a>) -> BoxFuture<'a, Result<Vec<Outcome>>> {
    Box::pin(async move {
        let mut outcomes = Vec::new();
        let volumes = member.imported().await?;
        let (ambiguous, mut volumes) = (pass.ambiguous(member, &volumes), pass.select(volumes)?);
        if pass.stage == Stage::Early {
            share_routes(member, pass, &mut volumes).await?;
        }
        for mut volume in volumes {
            let (mut meter, record) = (Meter::new(volume.title(), progress), &volume.record);
            let is_done = record.state.is_ready() || (pass.stage == Stage::Finished && record.method == Method::Adopt);
            let result = match (member.holds(&volume), record.method) {
                _ if is_done && pass.stage == Stage::Finished => {
                    volume.record.state = State::Ready;
                    Ok("left as it is, because the import has finished".into())
                }
                (false, _) if is_done => Ok(format!("ready on {}", record.node)),
                (false, _) if pass.only.iter().any(|name| is_called(&volume.object, name)) => Err(anyhow!(
                    "it belongs on another member: run the command on {}",
                    record.node
                )),
                (false, _) => Ok(format!("{LAST_PASS} on {}", record.node)),
                (true, Method::Adopt) => adopt(member, pass.stage, &mut volume).await,
                (true, Method::Copy) if record.is_takeover() && takeover::needs_no_copy(record) => {
                    Box::pin(take(member, pass, &mut volume, &mut meter)).await
                }
                (true, Method::Copy) => match ambiguous.get(volume.name()) {
                    Some(found) => Err(anyhow!(
                        "{} could be the directory of another volume: pass --volumes-from {}=DIR",
                        found.display(),
                        volume.title()
                    )),
                    None => Box::pin(copy(member, pass, &mut volume, &mut meter)).await,
                },
            };
            outcomes.push(Outcome::new(&volume, &meter, result));
        }
        Ok(outcomes)
    })
}

/// Takes over those of this machine's volumes that are left for the finish. A missing directory is skipped.
pub fn take_over(member: &Member) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let pass = Pass {
            stage: Stage::Last,
            flags: TransferFlags::default(),
            only: Vec::new(),
            kubeconfig: None,
            context: None,
        };
        for mut volume in member.imported().await? {
            if member.holds(&volume) && awaits_exchange(&volume.record) && volume.record.origin.path.exists() {
                let title = volume.title();
                let taken = Box::pin(take(
                    member,
                    &pass,
                    &mut volume,
                    &mut Meter::new(title.clone(), &|_| {}),
                ))
                .await;
                taken.with_context(|| format!("failed to take over the directory of {title}"))?;
            }
        }
        Ok(())
    })
}

/// Stores the routes of other members' volumes for their passes. A directory means nothing on another machine.
async fn share_routes(member: &Member, pass: &Pass, volumes: &mut [Imported]) -> Result<()> {
    for volume in volumes {
        let route = pass
            .route(volume)
            .filter(|route| !matches!(route.transport, Transport::Directory(_)));
        let (route, record) = (route.map(|route| route.to_string()), &volume.record);
        if !member.holds(volume) && record.chosen_method() == Method::Copy && route.is_some() && route != record.route {
            volume.record.route = route;
            member.save(volume, State::Pending).await?;
        }
    }
    Ok(())
}

async fn take(member: &Member, pass: &Pass, volume: &mut Imported, meter: &mut Meter<'_>) -> Result<String> {
    let is_blocked = inspect(member, volume).is_some_and(|finding| finding.severity == Severity::Blocker);
    if pass.stage != Stage::Early && !is_blocked && !takeover::take(member, volume)? {
        return copy(member, pass, volume, meter).await;
    }
    adopt(member, pass.stage, volume).await
}

async fn adopt(member: &Member, stage: Stage, volume: &mut Imported) -> Result<String> {
    let finding = inspect(member, volume);
    let state = match &finding {
        None => State::Ready,
        Some(finding) if finding.code == MISSING => State::Missing,
        Some(finding) if finding.severity == Severity::Blocker => State::Busy,
        Some(_) => State::Empty,
    };
    if stage != Stage::Early {
        member.save(volume, state).await?;
    }
    match finding {
        Some(finding) if stage != Stage::Early && !state.is_ready() => bail!("{}: {}", finding.problem, finding.remedy),
        Some(finding) if state != State::Busy => Ok(format!("{}: {}", finding.problem, finding.remedy)),
        _ if volume.record.is_takeover() && stage == Stage::Early => Ok(format!("not taken over yet: {LAST_PASS}")),
        _ if volume.record.is_takeover() => Ok(format!(
            "taken over, and now in {}",
            volume.record.destination.display()
        )),
        _ => Ok(format!("adopted in place at {}", volume.record.directory().display())),
    }
}

/// Opens the staging directory. A published copy is taken back only if no pod can have written to it.
async fn open(member: &Member, volume: &mut Imported, staging: &Staging) -> Result<()> {
    let (state, is_published) = (volume.record.state, volume.record.destination.try_exists()?);
    check_unused(member, is_published).await?;
    member.save(volume, State::Pending).await?;
    member.inventory.unregister(volume.name())?;
    staging.open()?;
    let unused = check_unused(member, is_published).await;
    if unused.is_err() {
        staging.publish()?;
        member.inventory.register(&*volume.typed()?)?;
        member.save(volume, state).await?;
    }
    unused
}

async fn check_unused(member: &Member, is_published: bool) -> Result<()> {
    ensure!(
        !is_published || !(member.has_finished)().await?,
        "the earlier copy is kept, because the import finished during this pass"
    );
    Ok(())
}

async fn copy(member: &Member, pass: &Pass, volume: &mut Imported, meter: &mut Meter<'_>) -> Result<String> {
    let chosen = pass.route(volume);
    let route = chosen.clone().unwrap_or(Route {
        subject: None,
        transport: Transport::Pod,
    });
    // An unreachable source must leave a complete copy as it is.
    let mut source = match Source::open(&route, pass, volume).await {
        Err(error) if chosen.is_none() && pass.stage == Stage::Early => {
            return Ok(format!("not copied yet: {error:#}"));
        }
        source => source?,
    };
    let staging = Staging::lock(&member.inventory, volume, source.local_path())?;
    let replaceable = volume.record.fingerprint.as_deref();
    staging.require_unchanged(replaceable.filter(|_| pass.stage != Stage::Finished))?;
    source.check(&staging, meter).await?;
    volume.record.route = chosen.map(|route| route.to_string());
    open(member, volume, &staging).await?;
    let is_last = pass.stage != Stage::Early;
    let change = source
        .copy(&staging, is_last, &mut volume.record.newest_change, meter)
        .await?;
    let activity = match change {
        Some(change) => Some(format!("the source is still being written ({change})")),
        None => source
            .is_mounted
            .then(|| "a container of the source still has it mounted".into()),
    };
    let copied = format!("copied {} from {source}", bytes(meter.copied_bytes));
    if let Some(activity) = activity {
        member.save(volume, State::Busy).await?;
        let message = format!("{copied}, but {activity}: {LAST_PASS}");
        ensure!(!is_last, message);
        return Ok(message);
    }
    if !is_last {
        member.save(volume, State::Pending).await?;
        return Ok(format!("{copied}: {LAST_PASS}"));
    }
    let state = match route.transport {
        _ if claim(&volume.object).is_some() && !has_entries(&staging.data)? => State::Empty,
        Transport::Pod => State::CopiedInUse,
        _ => State::Ready,
    };
    volume.record.fingerprint = Some(staging.fingerprint()?);
    member.save(volume, State::Pending).await?;
    staging.publish()?;
    member.inventory.register(&*volume.typed()?)?;
    member.save(volume, state).await?;
    Ok(match state {
        State::Empty => format!("{copied}, which is empty: {}", empty_warning(volume).remedy),
        _ => format!("{copied}; all checksums match, and the source did not change meanwhile"),
    })
}
