//! The decision on each claim, and the objects that carry it out. It does no I/O.

use anyhow::{Result, bail, ensure};
use engenho_apimachinery::claims::{is_binding_annotation, named_in};
use engenho_apimachinery::json::text;
use engenho_volume_backup::restore::request::{BEGAN, Pause, Phase, RestoreSpec, SOURCE, Sources, TEMPORARY};
use foundation::human::{bytes, rfc3339};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Origin, Request, Source, choice};

const GROUP: &str = engenho_volume_backup::cluster::GROUP;
/// The annotation of a claim that has got kept data. Its value is a [`Taken`] as JSON.
pub(crate) const TAKEN: &str = "backup.engenho.io/kept-source";
const NAME_BYTES_MAX: usize = 253;

/// The kept data that a claim has taken. It has then left the list of sources, where only older backups may remain.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Taken {
    /// A later claim may have a copy of the annotation.
    pub claim_uid: String,
    pub source: Source,
}

impl Taken {
    fn by(claim: &Value) -> Option<Source> {
        let metadata = &claim["metadata"];
        let taken: Self = serde_json::from_str(text(&metadata["annotations"][TAKEN])).ok()?;
        (metadata["uid"] == taken.claim_uid).then_some(taken.source)
    }
}

/// The objects of the target namespace.
#[derive(Default)]
pub(crate) struct Present {
    pub claims: Vec<Value>,
    pub pods: Vec<Value>,
    pub restores: Vec<Value>,
}

/// The data that each claim gets.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// In the order of the request.
    pub claims: Vec<ClaimPlan>,
    /// Faults that may hide newer data.
    pub warnings: Vec<String>,
    #[serde(skip)]
    pub(crate) namespace: String,
}

/// The effect on a claim.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// It is created with the data of its source.
    Create,
    /// Its present data is replaced, and kept for a day.
    Replace,
    /// It is created without data, because it has no source.
    CreateEmpty,
    /// It keeps its present data. With a source, an interrupted restore has given it that.
    #[default]
    Leave,
}

/// The plan for one claim.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimPlan {
    /// Its name.
    pub name: String,
    /// The effect.
    pub action: Action,
    /// The data that it gets.
    pub source: Option<Source>,
    /// The pods that are stopped.
    pub pods: Vec<String>,
    /// The reason for a lack of data, and other things to know.
    pub notes: Vec<String>,
    #[serde(skip)]
    pub(crate) steps: Steps,
}

/// The writes for one claim.
#[derive(Debug, Clone, Default)]
pub(crate) struct Steps {
    /// The UID of an earlier command's Restore, which is deleted first.
    pub superseded: Option<String>,
    pub restore: Option<Value>,
    pub claim: Option<Value>,
    pub bare_pods: Vec<String>,
    /// Those of them that the leader does not create again.
    pub left_pods: Vec<String>,
}

impl Plan {
    /// Returns the stopped pods that have no controller. The leader creates them again.
    pub fn stopped_pods(&self) -> Vec<&str> {
        let names = self.claims.iter().flat_map(|claim| &claim.steps.bare_pods);
        names.map(String::as_str).collect()
    }

    /// Keeps the leader from creating some of [`Self::stopped_pods`] again.
    pub fn leave_pods(&mut self, is_left: impl Fn(&str) -> bool) {
        for steps in self.claims.iter_mut().map(|claim| &mut claim.steps) {
            steps.left_pods = steps.bare_pods.iter().filter(|name| is_left(name)).cloned().collect();
        }
    }
}

impl ClaimPlan {
    /// Returns one line on the data, which is not escaped. `time` formats Unix milliseconds.
    pub fn describe(&self, time: &dyn Fn(u64) -> String) -> String {
        let data = self.source.as_ref().map(|source| describe_source(source, time));
        let first = match (self.action, data) {
            (Action::Replace, Some(data)) => format!("gets {data}; its present data is replaced, and kept for a day"),
            (Action::Leave, Some(data)) => format!("already has {data}"),
            (_, Some(data)) => format!("gets {data}"),
            (Action::Leave, None) => "is NOT restored, and keeps its present data".to_owned(),
            (_, None) => "is created EMPTY".to_owned(),
        };
        let pods = (!self.pods.is_empty()).then(|| format!("stops the pods {}", self.pods.join(", ")));
        Vec::from_iter([first].into_iter().chain(pods).chain(self.notes.iter().cloned())).join("; ")
    }

    pub(crate) fn restore_name(&self) -> String {
        restore_name(&self.name)
    }
}

pub(crate) fn describe_source(source: &Source, time: &dyn Fn(u64) -> String) -> String {
    let size = source
        .bytes
        .map(|size| format!(" ({})", bytes(size)))
        .unwrap_or_default();
    let time = time(source.time_ms);
    match &source.origin {
        Origin::Kept(name) => format!("the kept data of {time}{size}, moved from the volume {name}"),
        Origin::Backup { repository, id } => {
            let place = repository
                .as_ref()
                .map(|name| format!(" from the BackupRepository {name}"));
            format!("the backup {id:.8} of {time}{size}{}", place.unwrap_or_default())
        }
    }
}

fn restore_name(claim: &str) -> String {
    let name = format!("engenho-{claim}");
    if name.len() > NAME_BYTES_MAX {
        claim.to_owned()
    } else {
        name
    }
}

fn named<'a>(objects: &'a [Value], name: &str) -> Option<&'a Value> {
    objects.iter().find(|object| object["metadata"]["name"] == name)
}

/// The state of a Restore.
pub(crate) struct Progress<'a> {
    pub phase: Phase,
    pub reason: &'a str,
    pub message: &'a str,
}

impl<'a> Progress<'a> {
    pub(crate) fn of(restore: &'a Value) -> Self {
        let mut conditions = restore["status"]["conditions"].as_array().into_iter().flatten();
        let ready = conditions
            .find(|condition| condition["type"] == "Ready")
            .unwrap_or(&Value::Null);
        Self {
            phase: Phase::deserialize(&restore["status"]["phase"]).unwrap_or_default(),
            reason: text(&ready["reason"]),
            message: text(&ready["message"]),
        }
    }

    /// Returns whether it cannot go on without a person.
    pub(crate) fn has_failed(&self) -> bool {
        let reasons = [
            "ClaimChanged",
            "ClassNotFound",
            "DataNotFound",
            "FormatLevel",
            "NotDataSource",
            "OverLimit",
            "RepositoryNotFound",
            "UnsupportedClaim",
        ];
        matches!(self.phase, Phase::Failed | Phase::Skipped) || reasons.contains(&self.reason)
    }
}

pub(crate) fn decide(request: &Request, sources: &Sources, present: &Present) -> Result<Plan> {
    let claims = request
        .claims
        .iter()
        .map(|old| decide_claim(request, sources, present, old));
    let warnings = sources.unreadable.iter();
    Ok(Plan {
        claims: claims.collect::<Result<_>>()?,
        warnings: warnings
            .map(|fault| format!("newer backups may exist, because {fault}"))
            .collect(),
        namespace: request.target.clone(),
    })
}

fn decide_claim(request: &Request, sources: &Sources, present: &Present, old: &Value) -> Result<ClaimPlan> {
    let name = text(&old["metadata"]["name"]);
    let uid = text(&old["metadata"]["uid"]);
    let mut plan = ClaimPlan {
        name: name.to_owned(),
        ..ClaimPlan::default()
    };
    let own_name = plan.restore_name();
    let earlier = named(&present.restores, &own_name);
    let earlier_source = earlier.and_then(|it| serde_json::from_str(text(&it["metadata"]["annotations"][SOURCE])).ok());
    let earlier_source: Option<Source> = earlier_source;
    let delete = format!("kubectl -n {} delete restore.{GROUP} {own_name}", request.target);
    ensure!(
        earlier.is_none() || earlier_source.is_some(),
        "another Restore has the name {own_name}: run `{delete}`"
    );
    let progress = Progress::of(earlier.unwrap_or(&Value::Null));
    let replaces_earlier = earlier.and_then(|it| it["spec"]["replaces"].as_str());
    if progress.phase.stops_pods() {
        ensure!(
            !progress.has_failed(),
            "an interrupted restore of the claim {name} cannot go on ({}): run `{delete}`, and repeat the command",
            progress.message
        );
        plan.action = if replaces_earlier.is_some() {
            Action::Replace
        } else {
            Action::Create
        };
        plan.source = earlier_source;
        plan.notes
            .push("this completes an interrupted restore, whatever --at says".to_owned());
        let saved = earlier
            .and_then(|it| it["status"]["pods"].as_array())
            .into_iter()
            .flatten();
        plan.steps.bare_pods = saved.map(|pod| text(&pod["metadata"]["name"]).to_owned()).collect();
        return Ok(plan);
    }
    let claim = named(&present.claims, name);
    ensure!(
        claim.is_none_or(|claim| claim["metadata"]["deletionTimestamp"].is_null()),
        "the claim {name} is being deleted: delete its pods so that the deletion ends, and repeat the command"
    );
    let claim_uid = claim.map(|claim| text(&claim["metadata"]["uid"]));
    let is_done =
        progress.phase == Phase::Completed && earlier.is_some_and(|it| it["status"]["claimUid"].as_str() == claim_uid);

    let mut versions = Vec::from_iter(sources.sources.iter().filter(|it| it.claim == name && !it.is_withheld));
    // The claim has taken that data, and a repeated command must not put an older backup in its place.
    let taken = earlier_source
        .clone()
        .filter(|_| is_done)
        .or_else(|| claim.and_then(Taken::by));
    let taken = taken.filter(|it| matches!(it.origin, Origin::Kept(_)));
    versions.extend(&taken);
    let was_unbound = request.at_ms.is_some() && text(&old["spec"]["volumeName"]).is_empty();
    // An administrator also sees the data of earlier namespaces of the name, which may have been someone else's.
    versions.retain(|it| {
        it.claim_uids.iter().any(|known| known == uid) || !was_unbound && it.time_ms >= request.founded_ms
    });
    plan.steps.superseded = earlier.map(|it| text(&it["metadata"]["uid"]).to_owned());
    let Some(source) = choice::choose(&versions, uid, request.at_ms) else {
        if let Some(fault) = sources.unreadable.first() {
            bail!("the data of the claim {name} was not found, and {fault}");
        }
        plan.notes.push(lack(sources, &versions, name));
        if claim.is_none() {
            plan.action = Action::CreateEmpty;
            plan.steps.claim = Some(new_claim(request, old, None));
        }
        return Ok(plan);
    };
    choice::require_intact(source, &versions)?;
    plan.source = Some(source.clone());
    versions.retain(|it| taken.as_ref().is_none_or(|taken| taken.origin != it.origin));
    plan.notes = notes(request, &versions, source, uid);
    if let Some(taken) = taken
        .as_ref()
        .filter(|it| it.replaced_ms.is_none() && source.time_ms < it.time_ms)
    {
        let newer = format!("has the kept data of {}, which is newer", rfc3339(taken.time_ms));
        ensure!(
            request.is_time_named,
            "the claim {name} {newer} than its backup: pass --at {} to go back to that",
            rfc3339(request.at_ms.unwrap_or(source.time_ms))
        );
        plan.notes.push(format!("it {newer}"));
    }

    let waits = |claim: &Value| {
        text(&claim["spec"]["volumeName"]).is_empty() && claim["spec"]["dataSourceRef"]["name"] == own_name
    };
    let replaces = claim_uid.filter(|_| claim.is_some_and(|claim| !waits(claim)));
    let is_same = earlier_source
        .as_ref()
        .is_some_and(|earlier| earlier.origin == source.origin);
    if is_same && is_done || taken.as_ref() == Some(source) {
        plan.steps.superseded = None;
        return Ok(plan);
    }
    let is_block = claim.unwrap_or(old)["spec"]["volumeMode"] == "Block";
    ensure!(
        is_block == source.is_block,
        "the claim {name} has another volumeMode than its data of {}: delete the claim, or pass --at",
        rfc3339(source.time_ms)
    );
    plan.action = if replaces.is_some() {
        Action::Replace
    } else {
        Action::Create
    };
    if is_same && replaces == replaces_earlier && !progress.has_failed() && progress.phase != Phase::Completed {
        plan.steps.superseded = None;
    } else {
        plan.steps.restore = Some(new_restore(request, sources, source, replaces));
    }
    if claim.is_none() {
        plan.steps.claim = Some(new_claim(request, old, Some(source)));
    }
    let is_stopped = |pod: &&Value| {
        replaces.is_some() && named_in(&pod["spec"]).any(|used| used == name) && !pod["spec"]["nodeName"].is_null()
    };
    for pod in present.pods.iter().filter(is_stopped) {
        let pod_name = text(&pod["metadata"]["name"]).to_owned();
        let mut owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        if ["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"])) {
            plan.notes.push(format!("deletes the finished pod {pod_name}"));
            continue;
        }
        if !owners.any(|owner| owner["controller"] == true) {
            plan.steps.bare_pods.push(pod_name.clone());
        }
        plan.pods.push(pod_name);
    }
    Ok(plan)
}

/// Returns the reason why a claim has no source.
pub(crate) fn lack(sources: &Sources, versions: &[&Source], name: &str) -> String {
    let backups = versions.iter().filter(|it| matches!(it.origin, Origin::Backup { .. }));
    match backups.map(|it| it.time_ms).min() {
        Some(oldest_ms) => format!(
            "it has no backup of that time, and its oldest is of {}",
            rfc3339(oldest_ms)
        ),
        None if sources.sources.iter().any(|it| it.claim == name && it.is_withheld) => {
            "its data may be of an earlier namespace of this name, so only a cluster administrator can restore it"
                .to_owned()
        }
        None if versions.is_empty() => "it has no backup and no kept data".to_owned(),
        None => "it has no backup, and its kept data is of another time".to_owned(),
    }
}

fn notes(request: &Request, versions: &[&Source], source: &Source, uid: &str) -> Vec<String> {
    let mut notes = Vec::from_iter(source.caveat.iter().map(|caveat| format!("the backup {caveat}")));
    if !source.claim_uids.iter().any(|known| known == uid) {
        notes.push("that data is from an earlier claim of this name".to_owned());
    }
    if let Origin::Kept(_) = source.origin {
        if request.target != request.namespace {
            notes.push(format!(
                "the namespace {} can then no longer get it back",
                request.namespace
            ));
        }
        let backup = choice::newest_backup(versions, request.at_ms);
        notes.extend(backup.map(|it| format!("--at {} gets the backup before it", rfc3339(it.time_ms))));
        return notes;
    }
    let newest = choice::newest_backup(versions, None).filter(|it| it.time_ms > source.time_ms);
    notes.extend(newest.map(|it| format!("its newest backup is of {}", rfc3339(it.time_ms))));
    let is_newer =
        |it: &&&Source| matches!(it.origin, Origin::Kept(_)) && it.replaced_ms.is_none() && it.time_ms > source.time_ms;
    if let Some(kept) = versions.iter().filter(is_newer).max_by_key(|it| it.time_ms) {
        notes.push(format!(
            "newer data is kept from its deletion at {}",
            rfc3339(kept.time_ms)
        ));
    }
    notes
}

fn new_restore(request: &Request, sources: &Sources, source: &Source, replaces: Option<&str>) -> Value {
    let mut spec = RestoreSpec {
        claim_name: source.claim.clone(),
        source_namespace: sources.is_administrator.then(|| request.namespace.clone()),
        replaces: replaces.map(str::to_owned),
        pause_before: replaces.map(|_| Pause::Stop),
        preferred_node: replaces.map(|_| source.node.clone()),
        ..RestoreSpec::default()
    };
    match &source.origin {
        Origin::Kept(name) => spec.kept_volume = Some(name.clone()),
        Origin::Backup { repository, id } => {
            spec.repository_name.clone_from(repository);
            spec.snapshot_id = Some(id.clone());
        }
    }
    let metadata = json!({
        "name": restore_name(&source.claim),
        "labels": {TEMPORARY: "true"},
        "annotations": {SOURCE: json!(source).to_string(), BEGAN: request.began_ms.to_string()},
    });
    json!({"apiVersion": format!("{GROUP}/v1alpha1"), "kind": "Restore", "metadata": metadata, "spec": spec})
}

/// Returns a claim as it was, without its binding. With a source, only its Restore can give it a volume.
fn new_claim(request: &Request, old: &Value, source: Option<&Source>) -> Value {
    let own = &old["metadata"];
    let mut annotations = own["annotations"].as_object().cloned().unwrap_or_default();
    annotations.retain(|key, _| !is_binding_annotation(key) && key != TAKEN);
    let mut spec = old["spec"].as_object().cloned().unwrap_or_default();
    // A claim without a class has its volume from an administrator.
    let is_static =
        source.is_none() && text(&old["spec"]["storageClassName"]).is_empty() && request.target == request.namespace;
    spec.retain(|key, _| !key.starts_with("dataSource") && (is_static || key != "volumeName"));
    if let Some(source) = source {
        let name = restore_name(&source.claim);
        spec.insert(
            "dataSourceRef".into(),
            json!({"apiGroup": GROUP, "kind": "Restore", "name": name}),
        );
        if let Origin::Kept(_) = source.origin {
            spec.insert("storageClassName".into(), source.storage_class.clone().into());
        }
    }
    let metadata = json!({
        "name": own["name"], "labels": own["labels"], "annotations": annotations, "ownerReferences": own["ownerReferences"],
    });
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::choice::tests::{backup, kept};

    fn claim(uid: &str) -> Value {
        let annotations = json!({"pv.kubernetes.io/bind-completed": "yes", "team": "a"});
        let spec = json!({"volumeName": "v", "storageClassName": "sized"});
        json!({"metadata": {"name": "data", "uid": uid, "annotations": annotations}, "spec": spec})
    }

    fn try_decide(sources: Sources, present: &Present) -> Result<ClaimPlan> {
        let request = Request {
            claims: vec![claim("u")],
            ..Request::default()
        };
        Ok(decide(&request, &sources, present)?.claims.remove(0))
    }

    fn decided(all: &[Source], present: &Present) -> ClaimPlan {
        let sources = Sources {
            sources: all.to_vec(),
            ..Sources::default()
        };
        try_decide(sources, present).unwrap()
    }

    fn with_claim(uid: &str) -> Present {
        Present {
            claims: vec![claim(uid)],
            ..Present::default()
        }
    }

    #[test]
    fn claim_without_a_source_is_named_as_such() {
        for (present, words) in [(Present::default(), "EMPTY"), (with_claim("u"), "NOT restored")] {
            let line = decided(&[], &present).describe(&rfc3339);
            assert!(line.contains(words) && line.contains("no backup"), "{line}");
        }
        let unreadable = Sources {
            unreadable: vec!["the destination cannot be read".into()],
            ..Sources::default()
        };
        assert!(try_decide(unreadable, &Present::default()).is_err());
    }

    #[test]
    fn data_of_an_earlier_namespace_of_the_name_replaces_nothing() {
        for (uid, seconds, action) in [
            ("new", 9, Action::Leave),
            ("new", 10, Action::Replace),
            ("u", 9, Action::Replace),
        ] {
            let request = Request {
                claims: vec![claim(uid)],
                founded_ms: 10_000,
                ..Request::default()
            };
            let sources = Sources {
                sources: vec![backup(seconds)],
                ..Sources::default()
            };
            let plan = decide(&request, &sources, &with_claim(uid)).unwrap();
            assert_eq!(plan.claims[0].action, action, "{uid} {seconds}");
        }
    }

    #[test]
    fn missing_claim_can_get_a_volume_only_from_its_restore() {
        let steps = decided(&[backup(1)], &Present::default()).steps;
        let (claim, restore) = (steps.claim.unwrap(), steps.restore.unwrap());
        assert_eq!(claim["spec"]["dataSourceRef"]["name"], restore["metadata"]["name"]);
        assert!(claim["spec"]["volumeName"].is_null());
        assert_eq!(claim["metadata"]["annotations"], json!({"team": "a"}));
        assert_eq!(restore["spec"], json!({"claimName": "data", "snapshotId": "b1"}));
    }

    #[test]
    fn finished_restore_of_kept_data_yields_to_an_older_backup_only_on_request() {
        let taken = Taken {
            claim_uid: "new".into(),
            source: kept(9, "u"),
        };
        let present = |uid| {
            let mut present = with_claim(uid);
            present.claims[0]["metadata"]["annotations"][TAKEN] = json!(taken).to_string().into();
            present
        };
        for (uid, backup_seconds, at_seconds, is_time_named, expected) in [
            ("new", 1, None, false, Some((Action::Leave, 9))),
            ("new", 1, Some(8), true, Some((Action::Leave, 9))),
            ("new", 1, Some(1), false, None),
            ("new", 1, Some(1), true, Some((Action::Replace, 1))),
            ("new", 20, None, false, Some((Action::Replace, 20))),
            ("copy", 1, None, false, Some((Action::Replace, 1))),
        ] {
            let request = Request {
                claims: vec![claim("u")],
                at_ms: at_seconds.map(|seconds: u64| seconds * 1000),
                is_time_named,
                ..Request::default()
            };
            let sources = Sources {
                sources: vec![backup(backup_seconds)],
                ..Sources::default()
            };
            let plan = decide(&request, &sources, &present(uid))
                .ok()
                .map(|mut plan| plan.claims.remove(0));
            let mut all_notes = plan.iter().flat_map(|plan| &plan.notes);
            assert!(!all_notes.any(|note| note.contains("is kept from its deletion")));
            let found = plan.map(|plan| (plan.action, plan.source.unwrap().time_ms / 1000));
            assert_eq!(found, expected, "{uid} {backup_seconds} {at_seconds:?}");
        }
    }

    #[test]
    fn repeated_command_continues_and_never_replaces_undeleted_data_with_a_backup() {
        let all = [backup(1), kept(9, "u")];
        let mut restore = decided(&all, &with_claim("empty")).steps.restore.unwrap();
        assert_eq!(
            (&restore["spec"]["replaces"], &restore["spec"]["keptVolume"]),
            (&json!("empty"), &json!("k9"))
        );
        restore["metadata"]["uid"] = "r".into();
        for (phase, uid, sources, action, is_new) in [
            ("Staged", "empty", &all[..], Action::Replace, false),
            ("Failed", "empty", &all[..], Action::Replace, true),
            ("Stopped", "empty", &all[..1], Action::Replace, false),
            ("Completed", "new", &all[..1], Action::Leave, false),
        ] {
            restore["status"] = json!({"phase": phase, "claimUid": "new"});
            let present = Present {
                restores: vec![restore.clone()],
                ..with_claim(uid)
            };
            let plan = decided(sources, &present);
            assert_eq!((plan.action, plan.source.as_ref()), (action, Some(&all[1])), "{phase}");
            assert_eq!(
                (plan.steps.restore.is_some(), plan.steps.superseded.is_some()),
                (is_new, is_new),
                "{phase}"
            );
        }
    }
}
