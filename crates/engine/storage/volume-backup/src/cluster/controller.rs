//! The leader's controller: it reads the cluster, and carries out the planner's writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    Client, ControlError, ControllerContext, EventRecorder, Key, Kind, Reconciler, Requeue, Watches,
};
use engenho_volume_api::local_path::{CONFIG_MAP, CONFIG_NAMESPACES, Config};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use revoada_core::Class;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::objects::{BACKUPS, Backup, REPOSITORIES, RESTORES, Repository, Restore, SCHEDULES, Schedule, unix_ms};
use super::planner::{self, Objects, Write};
use super::restoring::{self, Restoring};
use super::summary::{self, Summary};
use super::view::{Tenant, View};
use super::{GROUP, TASK_ANNOTATION, dispatch, ledger, roles, rounds};
use crate::service::duty::Peer;
use crate::task::Incarnation;
use crate::{ClaimName, orders};

/// Interval between reconciles while there are schedules or objects. Claims and volumes are not watched.
const PERIOD: Duration = Duration::from_secs(10);
/// The same while a restore waits for its claim to change.
const RESTORE_PERIOD: Duration = Duration::from_secs(2);
/// The same between the steps of a restore, during which pods may be stopped.
const STEP_PERIOD: Duration = Duration::from_millis(200);

pub(super) struct Controller {
    context: ControllerContext,
    client: Client,
    recorder: EventRecorder,
    /// False without the built-in controllers. It then follows only the schedule in the settings.
    has_objects: bool,
    /// The location of the recovery points.
    destination: Option<String>,
    /// The latest view while a round is open.
    pub views: watch::Sender<Option<Arc<View>>>,
}

impl Controller {
    pub(crate) fn new(context: &ControllerContext, has_objects: bool, destination: Option<String>) -> Self {
        Self {
            context: context.clone(),
            client: context.privileged_client(Self::NAME).client().clone(),
            recorder: context.privileged_recorder(Self::NAME),
            has_objects,
            destination,
            views: watch::Sender::new(None),
        }
    }

    /// Lists a kind. An object that cannot be read adds to `errors`.
    fn list<T>(
        &self,
        (group, plural): (&str, &str),
        parse: impl Fn(Value) -> serde_json::Result<T>,
        errors: &mut Vec<ControlError>,
    ) -> Result<Vec<T>, ControlError> {
        let listing = self.client.listing(&storage_key::resource(group, plural), |_| true)?;
        errors.extend(listing.errors);
        let mut objects = Vec::new();
        for object in listing.objects {
            let name = object["metadata"]["name"].to_string();
            match parse(object) {
                Ok(object) => objects.push(object),
                Err(error) => errors.push(ControlError::Other {
                    what: format!("failed to read {name} of {plural}: {error}"),
                }),
            }
        }
        Ok(objects)
    }

    fn objects(&self, errors: &mut Vec<ControlError>) -> Result<Objects, ControlError> {
        if !self.has_objects {
            return Ok(Objects::default());
        }
        Ok(Objects {
            repositories: self.list((GROUP, REPOSITORIES), |it| Repository::parse(REPOSITORIES, it), errors)?,
            schedules: self.list((GROUP, SCHEDULES), |it| Schedule::parse(SCHEDULES, it), errors)?,
            backups: self.list((GROUP, BACKUPS), |it| Backup::parse(BACKUPS, it), errors)?,
            restores: self.list((GROUP, RESTORES), |it| Restore::parse(RESTORES, it), errors)?,
        })
    }

    fn by_name<T: Kind>(&self) -> BTreeMap<String, Arc<T>> {
        let mut found = BTreeMap::new();
        for object in self.context.cache.all::<T>() {
            found.insert(Key::of(&*object).name.to_string(), object);
        }
        found
    }

    /// Returns `None` if the cluster has nothing to do with backups.
    fn view(&self, objects: &Objects, errors: &mut Vec<ControlError>) -> Result<Option<View>, ControlError> {
        let cache = &self.context.cache;
        let nodes = cache.all::<Node>();
        let peers = Vec::from_iter(nodes.iter().map(|node| Peer::of(node)));
        let has_ledger = |volume: &Arc<PersistentVolume>| volume.annotations().contains_key(ledger::ANNOTATION);
        let namespaces = self.by_name::<Namespace>();
        let summary = namespaces
            .get(summary::NAMESPACE)
            .and_then(|namespace| Summary::of(namespace));
        let rounds = namespaces.get(summary::NAMESPACE).map(|it| rounds::Status::of(it));
        let rounds = rounds.filter(|rounds| self.destination.as_ref() == Some(&rounds.location));
        let keys = [TASK_ANNOTATION, orders::ANNOTATION];
        if objects.is_empty()
            && rounds.is_none()
            && summary.is_none()
            && !restoring::has_leftovers(cache)
            && peers
                .iter()
                .all(|peer| peer.interval_seconds().is_none() && !peer.takes_orders())
            && nodes
                .iter()
                .all(|node| keys.iter().all(|key| !node.annotations().contains_key(*key)))
            && !cache.all::<PersistentVolume>().iter().any(has_ledger)
        {
            return Ok(None);
        }
        let members = self.context.deps.members.nodes().into_iter();
        let mut view = View {
            now_ms: self.context.now_unix_ms(),
            nodes: self.by_name(),
            peers,
            control: members
                .filter(|it| it.class == Class::Control)
                .map(|it| it.name)
                .collect(),
            persistent_volumes: self.by_name(),
            classes: self.by_name(),
            local_path_config: CONFIG_NAMESPACES
                .into_iter()
                .filter(|_| self.has_objects)
                .find_map(|namespace| cache.get::<ConfigMap>(&Key::new(namespace, CONFIG_MAP)))
                .map(|map| Config::of(&map)),
            summary,
            rounds,
            ..View::default()
        };
        for (name, namespace) in namespaces {
            if namespace.metadata.deletion_timestamp.is_none() {
                let incarnation = Incarnation {
                    uid: namespace.uid().unwrap_or_default(),
                    created_ms: unix_ms(namespace.metadata.creation_timestamp.as_ref()),
                };
                let labels = json!(namespace.labels());
                view.namespaces.insert(name, Tenant { labels, incarnation });
            }
        }
        for claim in cache.all::<PersistentVolumeClaim>() {
            view.claims.insert(ClaimName::of(&claim), claim);
        }
        let parse = serde_json::from_value::<engenho_volume_api::Volume>;
        for volume in self.list((engenho_volume_api::GROUP, "volumes"), parse, errors)? {
            view.volumes.insert(volume.name().to_owned(), volume);
        }
        for repository in &objects.repositories {
            let stored = self.client.stored_at(repository.spec.secret_ref.key().as_bytes())?;
            let (revision, secret) = stored.unzip();
            let secret = secret.and_then(|secret| Secret::from_json(secret.to_string().as_bytes()).ok());
            let access = dispatch::access(repository, secret.as_ref());
            let state = access.map(|_| revision.unwrap_or_default());
            view.secrets.insert(repository.name().to_owned(), state);
        }
        if !objects.restores.is_empty() {
            let deleted = self.list(
                (engenho_volume_api::GROUP, "deletedclaims"),
                serde_json::from_value,
                errors,
            )?;
            view.restoring = Restoring::read(&self.context, &objects.restores, deleted);
        }
        view.is_partial = !errors.is_empty() || !self.has_objects;
        Ok(Some(view))
    }

    async fn write(&self, write: Write) -> Result<(), ControlError> {
        let written = match write {
            Write::Create(path, object) => self.client.create(&path, &object).await.map(drop),
            Write::Status(path, object) => self.client.replace(&format!("{path}/status"), &object).await.map(drop),
            Write::Patch(path, patch) => self.client.merge(&path, &patch).await.map(drop),
            Write::Delete(path, uid) => self.client.delete(&path, &uid).await,
            Write::Event(object, kind, reason, message) => {
                self.recorder.record(object, kind, reason, message);
                Ok(())
            }
        };
        written.or_else(|error| {
            let is_gone = error.is_not_found() || error.is_namespace_terminating();
            if is_gone { Ok(()) } else { Err(error) }
        })
    }
}

impl Reconciler for Controller {
    const NAME: &'static str = "volume-backup-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<Namespace>().reads::<StorageClass>();
        on.reads::<PersistentVolume>().reads::<PersistentVolumeClaim>();
        if self.has_objects {
            on.reads::<ConfigMap>().reads::<Pod>();
        }
        let mut sources = on.singleton().kind::<Node>().key(storage_key::KUBE_SYSTEM);
        for plural in [REPOSITORIES, SCHEDULES, BACKUPS, RESTORES] {
            sources = sources.prefix(storage_key::resource(GROUP, plural));
        }
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let mut errors = Vec::new();
        let mut requeue = Requeue::OnChange;
        let objects = self.objects(&mut errors)?;
        // From that level on, a tenant needs no BackupRepository to restore.
        if !objects.repositories.is_empty()
            || self.has_objects && revoada_core::format::has_custody(self.context.deps.members.format_level())
        {
            errors.extend(Box::pin(roles::create(&self.client)).await.err());
        }
        let mut count = errors.len();
        if let Some(view) = self.view(&objects, &mut errors)? {
            let plan = planner::plan(&view, objects);
            let intervals = view.peers.iter().filter_map(Peer::interval_seconds);
            let period = intervals.map(|seconds| Duration::from_secs(seconds.div_ceil(4)));
            let period = period.fold(if plan.awaits_claim { RESTORE_PERIOD } else { PERIOD }, Duration::min);
            requeue = Requeue::After(if plan.has_next_step { STEP_PERIOD } else { period });
            count = errors.len() + plan.writes.len();
            for write in plan.writes {
                errors.extend(Box::pin(self.write(write)).await.err());
            }
            self.views.send_replace(view.open_round().map(|_| Arc::new(view)));
        }
        ControlError::partial("objects of volume backups", count, errors).map_or(Ok(requeue), Err)
    }
}
