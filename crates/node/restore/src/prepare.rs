//! The reads and dry runs that make the plan of a restore. Nothing here writes.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::Result;
use engenho_apimachinery::json::{text, uid};
use engenho_apimachinery::names;
use engenho_history::api::{At, Selector};
use engenho_import_plan::RestoreRules;
use foundation::failure::{Failure, FailureKind, refused};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use serde_json::Value;

use crate::api::{self, Cluster, failure};
use crate::journal::{self, Holder, Journal};
use crate::kinds::{self, CLAIMS, CRDS, Kind, NAMESPACES, Rights};
use crate::plan::manifest::{self, is_terminating};
use crate::plan::{self, Action, Inputs, Object, Owners, Step, owners};
use crate::source::{self, Earlier, Source, Wanted};
use crate::wire::{self, KINDS_PATH, Survey};

pub(crate) const CONCURRENT_REQUESTS: usize = 8;

/// The subject of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A namespace with its objects and data.
    Namespace {
        /// Its name.
        name: String,
        /// The name of a copy to make instead.
        new_name: Option<String>,
    },
    /// One object, or a claim with its data.
    Object {
        /// One of kubectl's names for its kind.
        kind: String,
        /// Its name.
        name: String,
        /// Its namespace. The default is that of the kubeconfig's context.
        namespace: Option<String>,
    },
}

/// The arguments of a restore.
#[derive(Debug, Clone)]
pub struct Request {
    /// The subject of a restore.
    pub subject: Subject,
    /// The time in Unix milliseconds, and as it was typed.
    pub at: Option<(u64, String)>,
}

/// A planned restore.
pub struct Restore {
    /// The namespace that is changed. It is empty for a cluster-scoped object.
    pub namespace: String,
    /// The namespace of the earlier objects.
    pub original: String,
    /// The kind and name of the object, unless the subject is a namespace.
    pub object: Option<String>,
    /// True if an interrupted restore is continued.
    pub is_continued: bool,
    /// The time that undoes the restore, or `None` if it only creates its subject.
    pub undo_ms: Option<u64>,
    /// The objects, in the order of their writes.
    pub steps: Vec<Step>,
    /// The data of the claims.
    pub claims: Option<engenho_restore_claims::Plan>,
    /// Remarks on the whole plan.
    pub notes: Vec<String>,
    pub(crate) journal: Journal,
    pub(crate) holder: Holder,
    pub(crate) owners: Owners,
    pub(crate) kinds: Vec<Kind>,
}

fn usage(message: String) -> anyhow::Error {
    let kind = FailureKind::Usage;
    Failure { kind, message }.into()
}

fn check_namespace(name: &str) -> Result<()> {
    match names::dns_label(name).is_empty() {
        true => Ok(()),
        false => Err(usage(format!(
            "{name:?} is not the name of a namespace: use up to 63 lower-case letters, digits and dashes"
        ))),
    }
}

/// The state of the planning.
struct Planner<'a> {
    cluster: &'a Cluster,
    survey: Survey,
    source: String,
    target: String,
    /// The kind and name, for the restore of one object.
    object: Option<(Rc<Kind>, String)>,
    /// The CRDs to create.
    crds: Vec<Value>,
    notes: Vec<String>,
}

impl Restore {
    /// Plans a restore, and changes nothing.
    pub async fn plan(cluster: &Cluster, request: &Request, progress: &dyn Fn(&str)) -> Result<Self> {
        let planner = Planner::new(cluster, &request.subject).await?;
        planner.wait_for_deletions(progress).await?;
        Box::pin(planner.plan(request.at.as_ref())).await
    }

    /// Returns the moment that is restored.
    pub fn source(&self) -> Source {
        self.journal.source
    }

    /// Returns the number of objects that are as they were.
    pub fn unchanged(&self) -> usize {
        let is_unchanged = |step: &&Step| step.action == Action::Keep && !step.desired.is_null();
        self.steps.iter().filter(is_unchanged).count()
    }

    /// Returns whether there is anything to write.
    pub fn changes_anything(&self) -> bool {
        let mut claims = self.claims.iter().flat_map(|plan| &plan.claims);
        self.is_continued
            || self.steps.iter().any(|step| step.writes() || step.deletes())
            || claims.any(|claim| claim.action != engenho_restore_claims::Action::Leave)
    }
}

impl<'a> Planner<'a> {
    async fn new(cluster: &'a Cluster, subject: &Subject) -> Result<Self> {
        let (source, target, object) = match subject {
            Subject::Namespace { name, new_name } => (name, new_name.as_ref().unwrap_or(name), None),
            Subject::Object { kind, name, namespace } => {
                let namespace = namespace.as_ref().unwrap_or(&cluster.default_namespace);
                (namespace, namespace, Some((kind, name)))
            }
        };
        check_namespace(source)?;
        check_namespace(target)?;
        let (word, name) = object.map_or(("", ""), |(kind, name)| (kind, name));
        if !names::path_segment(name).is_empty() || name.len() > 253 {
            return Err(usage(format!(
                "{name:.260} is not the name of an object: use KIND/NAME"
            )));
        }
        if object.is_none() && [source, target].iter().any(|name| *name == "kube-system") {
            return Err(refused(
                "kube-system has the state of the cluster's own components, and is not restored as a whole: use `engenho \
                 restore KIND/NAME -n kube-system` for your objects in it",
            ));
        }
        let url = engenho_history::api::url(KINDS_PATH, &[("namespace", target), ("kind", word), ("name", name)]);
        let survey = cluster.read(&url).await.map_err(|error| match error.code() {
            Some(400) => usage(api::message(&error)),
            Some(404) => refused("this member runs an older release, or is not engenho: run `engenho upgrade` first"),
            _ => failure("read the cluster's resources", &error),
        })?;
        let mut planner = Self {
            cluster,
            survey,
            source: source.clone(),
            target: target.clone(),
            object: None,
            crds: Vec::new(),
            notes: Vec::new(),
        };
        if object.is_some() {
            planner.object = Some((Rc::new(planner.resolve().await?), name.to_owned()));
        }
        Ok(planner)
    }

    fn rights(&self, resource: &str) -> Rights {
        kinds::find(&self.survey.kinds, resource).map_or_else(Rights::default, |kind| kind.may)
    }

    /// Returns the resource of the one object. If its CRD is deleted, that is restored too.
    async fn resolve(&mut self) -> Result<Kind> {
        let resource = &self.survey.resource;
        let mut kind = kinds::find(&self.survey.kinds, resource).cloned();
        let may = self.rights(CRDS);
        if kind.is_none() && may.create && resource.contains('.') {
            self.crds
                .extend(source::crd(self.cluster, resource, At::BeforeDeletion).await?);
            kind = self.crds.first().and_then(|crd| Kind::of_crd(crd, may));
        }
        match kind {
            None => Err(refused(format!(
                "the cluster stores no {resource}: ask an administrator to restore their CRD, if they had one"
            ))),
            Some(_) if resource == NAMESPACES => Err(usage(
                "a namespace is restored as a whole: use `engenho restore namespace NAME`".to_owned(),
            )),
            Some(kind) if RestoreRules::is_transient(&kind.resource()) => Err(refused(format!(
                "{resource} describe the running cluster, and are not restored: see `engenho history` for their changes"
            ))),
            Some(kind) => Ok(kind),
        }
    }

    fn title(&self) -> String {
        match &self.object {
            Some((kind, name)) if kind.namespaced => format!("{} in the namespace {}", kind.title(name), self.source),
            Some((kind, name)) => kind.title(name),
            None => format!("the namespace {}", self.source),
        }
    }

    fn selector(&self) -> Selector {
        let kind = self.object.as_ref().map(|(kind, _)| kind);
        Selector {
            namespace: kind.is_none_or(|kind| kind.namespaced).then(|| self.source.clone()),
            resource: kind.map(|kind| kind.name()),
            name: self.object.as_ref().map(|(_, name)| name.clone()),
        }
    }

    /// Returns a Namespace. For a user who may not read it, that is an empty object.
    async fn namespace(&self, name: &str) -> Result<Option<Value>> {
        match self.cluster.get(&format!("/api/v1/namespaces/{name}")).await {
            Err(error) if error.code() == Some(403) => Ok(Some(Value::Null)),
            response => response.map_err(|error| failure(&format!("read the namespace {name}"), &error)),
        }
    }

    /// Waits until a terminating namespace is gone, because only then is the data of its claims kept. A copy needs only
    /// the claims of the original to be gone, so it also works if a finalizer holds that.
    async fn wait_for_deletions(&self, progress: &dyn Fn(&str)) -> Result<()> {
        if self.object.is_some() {
            return Ok(());
        }
        let mut awaited = Vec::new();
        if let Some(namespace) = self.namespace(&self.target).await?.filter(is_terminating) {
            let path = format!("/api/v1/namespaces/{}", self.target);
            awaited.push((
                path,
                namespace,
                format!("the namespace {}", self.target),
                ", or pass --as with a new name",
            ));
        }
        if let Some(kind) = kinds::find(&self.survey.kinds, CLAIMS).filter(|_| self.source != self.target)
            && self.namespace(&self.source).await?.as_ref().is_some_and(is_terminating)
        {
            let claims = self.cluster.list(kind, &self.source).await;
            for claim in claims.map_err(|error| failure("list the claims", &error))? {
                let name = manifest::name(&claim);
                awaited.push((kind.path(&self.source, name), claim.clone(), kind.title(name), ""));
            }
        }
        for (path, object, title, or_else) in awaited {
            self.cluster
                .wait_until_gone(&path, uid(&object), &title, progress)
                .await
                .map_err(|error| refused(format!("{}: remove what holds it{or_else}", api::message(&error))))?;
        }
        Ok(())
    }

    async fn plan(mut self, at: Option<&(u64, String)>) -> Result<Restore> {
        let namespace = self.namespace(&self.target).await?;
        let subject = self.subject(namespace.as_ref()).await?;
        let was_missing = subject.as_ref().is_none_or(is_terminating);
        let holder = Holder {
            key: self
                .object
                .as_ref()
                .map_or(journal::OF_NAMESPACE, |_| journal::OF_OBJECT),
            namespace: self.target.clone(),
            is_namespace: self.rights(NAMESPACES).update,
        };
        let request = format!("{} at {}", self.title(), at.map_or("default", |(_, text)| text));
        let held = holder.read(self.cluster).await;
        let held = held.map_err(|error| failure("look for an interrupted restore", &error))?;
        let unfinished = Journal::of(&held, holder.key, self.survey.now_ms);
        let unfinished = unfinished.filter(|journal| journal.is_for(&request) && !is_terminating(&held));
        // It may be kept data, or a backup that is newer than any recovery point.
        let wants_newest_data = at.is_none() && self.object.as_ref().is_some_and(|(kind, _)| kind.name() == CLAIMS);
        let wanted = match (&unfinished, at) {
            (Some(journal), _) => Wanted::Continued(journal.source),
            (None, Some((at_ms, _))) => Wanted::Time(*at_ms),
            (None, None) if self.is_deleted(was_missing).await? => Wanted::BeforeDeletion,
            (None, None) if wants_newest_data => Wanted::Time(self.survey.now_ms),
            (None, None) => Wanted::NewestPoint,
        };
        let earlier = source::read(self.cluster, &self.selector(), wanted, &self.title()).await?;
        self.check_existed(&earlier)?;
        let is_continued = unfinished.is_some();
        let user = self.survey.user.clone();
        let journal = match unfinished {
            Some(journal) => journal,
            None => Journal::new(request, user, earlier.source, self.survey.now_ms, was_missing),
        };

        let founded_ms = earlier.founded_ms();
        let (old, kinds) = self.sort_out(earlier).await?;
        let mut live = Vec::new();
        if self.object.is_none() && !was_missing {
            live = self.list(&kinds).await?;
        }
        let kind = self.object.as_ref().map(|(kind, _)| Rc::clone(kind));
        let kind = kind.or_else(|| kinds.get(NAMESPACES).cloned());
        live.extend(kind.zip(subject).map(|(kind, value)| Object { kind, value }));
        live.retain(|object| !object.value.is_null());
        let owners = self.owners(&old, &live).await?;
        let mut planned = self.steps(old, live, &owners, &journal);
        self.try_replacements(&mut planned.steps, &owners).await;
        if self.object.is_some() {
            self.complete_object(&mut planned.steps, &owners, &journal).await?;
        }
        let replaces = planned
            .steps
            .iter()
            .any(|it| it.deletes() || it.action == Action::Replace);
        if replaces {
            source::require_history(self.cluster, &self.selector()).await?;
        }
        let undo_ms = match journal.was_missing {
            true => replaces.then_some(self.survey.now_ms),
            false => Some(journal.began_ms),
        };
        let claims = self
            .claims(planned.claims, &journal, wants_newest_data, at.is_some(), founded_ms)
            .await?;
        let is_namespaced = self.selector().namespace.is_some();
        Ok(Restore {
            namespace: if is_namespaced { self.target } else { String::new() },
            object: self.object.map(|(kind, name)| kind.title(&name)),
            is_continued,
            undo_ms,
            steps: planned.steps,
            claims,
            notes: self.notes,
            journal,
            holder,
            owners,
            kinds: self.survey.kinds,
            original: self.source,
        })
    }

    /// Returns the present form of the object or of the namespace, and fails if it cannot be restored into.
    async fn subject(&self, namespace: Option<&Value>) -> Result<Option<Value>> {
        let target = &self.target;
        let usable = namespace.filter(|namespace| !is_terminating(namespace));
        if let Some((kind, name)) = &self.object {
            if kind.namespaced && usable.is_none() {
                return Err(refused(format!(
                    "the namespace {target} is deleted: run `engenho restore namespace {target}`, or create it first"
                )));
            }
            let object = self.cluster.get(&kind.path(target, name)).await;
            return object.map_err(|error| failure(&format!("read {}", self.title()), &error));
        }
        if !self.survey.kinds.iter().any(|kind| kind.namespaced && kind.may.read) {
            return Err(refused(format!(
                "{:?} may not read the namespace {target}: ask an administrator to restore it",
                self.survey.user
            )));
        }
        let origin = usable.map(|it| text(&it["metadata"]["annotations"][journal::RESTORED_FROM]));
        if self.source != *target && origin.is_some_and(|origin| origin != self.source) {
            return Err(refused(format!(
                "the namespace {target} exists, and is not a copy of {}: pass a new name to --as",
                self.source
            )));
        }
        if usable.is_none() && !self.rights(NAMESPACES).create {
            return Err(refused(format!(
                "{:?} may not create the namespace {target}: ask an administrator to restore it",
                self.survey.user
            )));
        }
        Ok(namespace.cloned())
    }

    async fn is_deleted(&self, is_target_missing: bool) -> Result<bool> {
        Ok(match self.source == self.target {
            true => is_target_missing,
            false => self.namespace(&self.source).await?.as_ref().is_none_or(is_terminating),
        })
    }

    fn check_existed(&self, earlier: &Earlier) -> Result<()> {
        let resource = self
            .object
            .as_ref()
            .map_or(NAMESPACES.to_owned(), |(kind, _)| kind.name());
        let is_hidden = self.object.is_none() && !self.rights(NAMESPACES).read;
        let state = match earlier.items.iter().find(|item| item.resource == resource) {
            Some(item) if is_terminating(&item.object) && resource != CLAIMS => "was being deleted",
            Some(_) => return Ok(()),
            None if is_hidden && !earlier.items.is_empty() => return Ok(()),
            None => "did not exist",
        };
        let is_tenant = self.selector().namespace.is_some() && !self.rights(NAMESPACES).create;
        Err(earlier.lacks(&format!("{} {state}", self.title()), is_tenant))
    }

    /// Returns the earlier objects that a restore handles, and the resources whose earlier state is known.
    async fn sort_out(&mut self, earlier: Earlier) -> Result<(Vec<Object>, BTreeMap<String, Rc<Kind>>)> {
        let mut known = BTreeMap::new();
        let mut is_partial = false;
        let is_restored = |kind: &&Kind| !RestoreRules::is_transient(&kind.resource());
        for kind in self.survey.kinds.iter().filter(is_restored) {
            let name = kind.name();
            let is_stored = |item: &wire::Item<Value>| item.object["apiVersion"] == kind.resource().api_version();
            // The storage version needs no conversion webhook.
            let first = earlier.items.iter().find(|item| item.resource == name);
            if !kind.may.read || earlier.withheld.contains(&name) {
                is_partial |= kind.namespaced;
            } else if !known.contains_key(&name) || first.is_some_and(is_stored) {
                known.insert(name, Rc::new(kind.clone()));
            }
        }
        let (mut items, mut crds) = (earlier.items, Vec::new());
        if let Some((kind, _)) = &self.object {
            known.entry(kind.name()).or_insert_with(|| Rc::clone(kind));
        } else {
            crds.extend(
                items
                    .extract_if(.., |item| item.resource == CRDS)
                    .map(|item| item.object),
            );
            let note = "Objects of kinds that you may not list are left as they are.";
            self.notes.extend(is_partial.then(|| note.to_owned()));
        }
        let mut unserved = BTreeSet::new();
        for item in &items {
            if !known.contains_key(&item.resource) && kinds::find(&self.survey.kinds, &item.resource).is_none() {
                unserved.insert(item.resource.as_str());
            }
        }
        let may = self.rights(CRDS);
        for resource in unserved {
            let crd = match earlier.source {
                _ if !may.create => None,
                Source::RecoveryPoint { .. } => crds.iter().find(|crd| manifest::name(crd) == resource).cloned(),
                Source::History { revision, .. } | Source::Deletion { revision, .. } => {
                    source::crd(self.cluster, resource, At::Revision(revision)).await?
                }
            };
            match crd.and_then(|crd| Some((Kind::of_crd(&crd, may)?, crd))) {
                Some((kind, crd)) => {
                    known.insert(resource.to_owned(), Rc::new(kind));
                    self.crds.push(crd);
                }
                None => self.notes.push(format!(
                    "The {resource} are not restored, because the cluster no longer serves that kind."
                )),
            }
        }
        let crds = self.crds.drain(..).map(|object| (CRDS.to_owned(), object));
        let all = items.into_iter().map(|item| (item.resource, item.object)).chain(crds);
        let old = all.filter_map(|(resource, value)| {
            let kind = Rc::clone(known.get(&resource)?);
            Some(Object { kind, value })
        });
        Ok((old.collect(), known))
    }

    /// Lists the present objects of the namespace.
    async fn list(&self, kinds: &BTreeMap<String, Rc<Kind>>) -> Result<Vec<Object>> {
        let is_served = |name: &str| kinds::find(&self.survey.kinds, name).is_some();
        let listed = kinds.iter().filter(|(name, kind)| kind.namespaced && is_served(name));
        let lists = stream::iter(listed).map(async |(name, kind)| {
            let values = self.cluster.list(kind, &self.target).await;
            let values = values.map_err(|error| failure(&format!("list the {name}"), &error))?;
            let object = |value| Object {
                kind: Rc::clone(kind),
                value,
            };
            anyhow::Ok(Vec::from_iter(values.into_iter().map(object)))
        });
        lists.buffered(CONCURRENT_REQUESTS).try_concat().await
    }

    /// Returns the present objects that can be owners. A copy has none outside its namespace.
    async fn owners(&self, old: &[Object], live: &[Object]) -> Result<Owners> {
        let mut found = Owners::default();
        for object in live {
            found.insert(&object.kind, &object.value);
        }
        let mut asked = BTreeSet::new();
        for reference in old.iter().flat_map(|object| manifest::owners(&object.value)) {
            let id @ [group, kind, name] = owners::target(reference);
            let served = self.survey.kinds.iter().find(|it| it.group_kind() == (group, kind));
            let is_unlisted = |kind: &&Kind| self.object.is_some() || !kind.namespaced;
            let Some(kind) = served
                .filter(is_unlisted)
                .filter(|_| self.source == self.target && asked.insert(id))
            else {
                continue;
            };
            match self.cluster.get(&kind.path(&self.target, name)).await {
                Ok(owner) => owner.iter().for_each(|owner| found.insert(kind, owner)),
                Err(error) if error.code() == Some(403) => {}
                Err(error) => return Err(failure(&format!("read {}", kind.title(name)), &error)),
            }
        }
        Ok(found)
    }

    fn steps(&self, old: Vec<Object>, live: Vec<Object>, owners: &Owners, journal: &Journal) -> plan::Steps {
        plan::plan(Inputs {
            kubernetes_version: &self.survey.kubernetes_version,
            user: &self.survey.user,
            source: &self.source,
            target: &self.target,
            time_ms: journal.source.time_ms(),
            old,
            live,
            owners,
            is_whole: self.object.is_none(),
            // In a namespace that the restore has created, everything else was added on purpose.
            removes: self.object.is_none() && !journal.was_missing,
        })
    }

    async fn try_replacements(&self, steps: &mut [Step], owners: &Owners) {
        let replacements = steps.iter_mut().filter(|step| step.action == Action::Replace);
        let trials = stream::iter(replacements);
        trials
            .for_each_concurrent(CONCURRENT_REQUESTS, |step| self.try_replacement(step, owners))
            .await;
    }

    /// Finds out whether a replacement changes anything, or an immutable field. The present object is deleted only if the
    /// API server would accept the new one.
    async fn try_replacement(&self, step: &mut Step, owners: &Owners) {
        let path = step.kind.path(&self.target, &step.name);
        let collection = step.kind.collection(&self.target);
        // Each further round follows the release of one of a Service's addresses.
        while let Some((update, _)) = step.present().and_then(|live| step.update(live, owners)) {
            let error = match self.cluster.dry_run(Method::PUT, &path, &update).await {
                Ok(result) => return step.limit_to(&result),
                Err(error) => error,
            };
            let refusal = match error.status() {
                Some(refusal) if refusal.code == 422 => refusal,
                Some(refusal) if refusal.code == 403 => return step.notes.push("admission may refuse it".to_owned()),
                _ => return,
            };
            if !step.release_taken(refusal) {
                let creation = step.trial_creation(owners);
                match self.cluster.dry_run(Method::POST, &collection, &creation).await {
                    Err(error)
                        if error
                            .status()
                            .is_some_and(|it| it.code == 422 && step.release_taken(it)) => {}
                    Err(error) if !error.is_conflict() => {
                        return step.notes.push("validation may refuse it".to_owned());
                    }
                    _ => {
                        return match step.recreation_obstacle() {
                            Some(why) => step.skip(format!("an immutable field differs, and {why}")),
                            None => step.action = Action::Recreate,
                        };
                    }
                }
            }
            step.compare(owners);
        }
    }

    /// Fails if the one object is not restored. If it is deleted on the way, this adds its dependents, which must stay.
    async fn complete_object(&self, steps: &mut Vec<Step>, owners: &Owners, journal: &Journal) -> Result<()> {
        if let Some(step) = steps.iter().find(|step| step.action == Action::Skip) {
            return Err(refused(format!(
                "{} is not restored, because {}: see `engenho history` for its changes",
                step.object,
                step.notes.join(", ")
            )));
        }
        let recreated = steps.iter().find(|step| step.deletes() && step.kind.namespaced);
        let Some(uid) = recreated
            .and_then(Step::present)
            .map(|it| it["metadata"]["uid"].clone())
        else {
            return Ok(());
        };
        let mut readable = BTreeMap::new();
        for kind in self.survey.kinds.iter().filter(|kind| kind.may.read) {
            if !RestoreRules::is_transient(&kind.resource()) {
                readable.entry(kind.name()).or_insert_with(|| Rc::new(kind.clone()));
            }
        }
        let mut dependents = self.list(&readable).await?;
        dependents.retain(|it| manifest::owners(&it.value).iter().any(|owner| owner["uid"] == uid));
        steps.extend(self.steps(Vec::new(), dependents, owners, journal).steps);
        Ok(())
    }

    async fn claims(
        &self,
        claims: Vec<Value>,
        journal: &Journal,
        wants_newest: bool,
        is_time_named: bool,
        founded_ms: u64,
    ) -> Result<Option<engenho_restore_claims::Plan>> {
        if claims.is_empty() || journal.has_data {
            return Ok(None);
        }
        let request = engenho_restore_claims::Request {
            namespace: self.source.clone(),
            target: self.target.clone(),
            claims,
            at_ms: match journal.source {
                _ if wants_newest => None,
                Source::Deletion { .. } => None,
                source => Some(source.time_ms()),
            },
            is_time_named,
            founded_ms,
            began_ms: journal.began_ms,
        };
        let plan = Box::pin(engenho_restore_claims::plan(&self.cluster.client, request)).await?;
        if let Some(claim) = plan
            .claims
            .iter()
            .find(|it| self.object.is_some() && it.source.is_none())
        {
            return Err(refused(format!(
                "found no data for {} ({}): see `engenho backup list` and `engenho volume deleted`",
                self.title(),
                claim.notes.join("; ")
            )));
        }
        Ok(Some(plan))
    }
}
