//! The leader's controller. For each namespace that uses cofre, it rotates seeds, reports the state of the sources, and
//! turns a changed value into an update of the Secret, on which kubelets refresh their volumes.

mod rollout;
mod seed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::VERSION;
use engenho_apiserver::{ApiServer, object};
use engenho_controller_runtime::{
    ControlError, ControllerContext, EventRecorder, Key, Kind, Manager, Readiness, Reconciler, Requeue, TypedClient,
    Watches,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::Secret;
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::seed::GENERATORS;
use crate::GROUP;
use crate::generate::{SEED_KEY, seed_name};
use crate::reference::{self, annotation};
use crate::resolver::Resolver;
use crate::source::{PREFIX, Source};

/// Annotation of a Secret with the fingerprint of its resolved values.
const REVISION: &str = "cofre.engenho.io/revision";

/// Adds the controller for one term.
pub fn add(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(Cofre {
        objects: context.privileged_client(Cofre::NAME),
        recorder: context.privileged_recorder(Cofre::NAME),
        context,
        inputs: Mutex::default(),
    });
}

struct Cofre {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    /// By namespace, the names of the ConfigMaps and plain Secrets that the last reconcile depended on.
    inputs: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

/// Queues the namespace of each object that uses cofre, or did so.
fn queue_users<T: Kind>(on: &Watches, is_user: fn(&T) -> bool) {
    on.watches::<T>(move |change, _| {
        let generations: Vec<_> = change
            .states()
            .map(|object| (object.metadata().generation, &object.metadata().annotations))
            .collect();
        let is_status_update = matches!(generations[..], [before, after] if before.0.is_some() && before == after);
        Vec::from_iter(
            (!is_status_update && change.states().any(|object| is_user(object)))
                .then(|| Key::new("", &change.key.namespace)),
        )
    });
}

impl Reconciler for Cofre {
    const NAME: &'static str = "cofre";
    /// A namespace takes one worker, also while it waits for a Vault that is down.
    const WORKERS: usize = 32;

    fn watch(self: Arc<Self>, on: &Watches) {
        queue_users(on, reference::is_enabled);
        queue_users::<Deployment>(on, rollout::is_enabled);
        queue_users::<StatefulSet>(on, rollout::is_enabled);
        queue_users::<DaemonSet>(on, rollout::is_enabled);
        let (queue, this) = (Arc::clone(on.queue()), Arc::downgrade(&self));
        on.cache().subscribe_raw(move |change, _| {
            let under = |prefix: &str| change.key.strip_prefix(prefix)?.split_once('/');
            let is_input = |(namespace, name): &(&str, &str)| {
                this.upgrade().is_some_and(|this| {
                    this.inputs
                        .lock()
                        .get(*namespace)
                        .is_some_and(|names| names.contains(*name))
                })
            };
            let input = under(storage_key::SECRETS).or_else(|| under(storage_key::CONFIG_MAPS));
            if let Some((namespace, _)) = under(PREFIX).or(input.filter(is_input)) {
                queue.add(Key::new("", namespace));
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let namespace = &*key.name;
        self.inputs.lock().remove(namespace);
        let mut resolver = Resolver::new(ApiServer::of(&self.context.deps.api).loopback(), namespace);
        let (mut waits, mut results) = (Vec::new(), Vec::new());
        let server = ApiServer::of(&self.context.deps.api).loopback();
        let secrets = self.context.cache.in_namespace::<Secret>(namespace);
        let mut used = BTreeSet::new();
        for secret in &secrets {
            tokio::task::consume_budget().await;
            used.extend(seed::used_by(secret));
        }
        for source in server.list(&format!("{PREFIX}{namespace}/"))? {
            tokio::task::consume_budget().await;
            let synced = match source {
                Ok(source) => self.sync_source(&source, &used, &mut resolver).await,
                Err(error) => Err(error.into()),
            };
            results.push(synced.map(|wait| waits.extend(wait)));
        }
        for secret in self.context.cache.in_namespace::<Secret>(namespace) {
            results.push(self.sync_secret(&secret, &mut resolver).await);
        }
        let mut revisions = BTreeMap::new();
        let rollout = self.roll_out::<Deployment>(namespace, &mut revisions, |workload| {
            workload.spec.template.spec.as_ref()
        });
        results.push(rollout.await);
        let rollout = self.roll_out::<StatefulSet>(namespace, &mut revisions, |workload| {
            workload.spec.template.spec.as_ref()
        });
        results.push(rollout.await);
        let rollout = self.roll_out::<DaemonSet>(namespace, &mut revisions, |workload| {
            workload.spec.template.spec.as_ref()
        });
        results.push(rollout.await);
        results.into_iter().collect::<Result<(), _>>()?;
        Ok(waits.into_iter().min().map_or(Requeue::OnChange, Requeue::After))
    }
}

impl Cofre {
    /// Must be called before the ConfigMap or Secret is read, so that no change is missed.
    fn depend_on(&self, namespace: &str, name: &str) {
        self.inputs
            .lock()
            .entry(namespace.to_owned())
            .or_default()
            .insert(name.to_owned());
    }

    /// Updates a source's status, and returns the time after which its values may have changed. `used` has the
    /// sources whose generated values are in use.
    async fn sync_source(
        &self,
        stored: &Value,
        used: &BTreeSet<String>,
        resolver: &mut Resolver,
    ) -> Result<Option<Duration>, ControlError> {
        let (namespace, name) = (object::namespace(stored), object::name(stored));
        let mut status =
            json!({"type": stored["spec"].as_object().and_then(|spec| spec.keys().next()), "rotatedAt": null});
        let (mut wait, mut is_seed_missing) = (None, false);
        match Source::of(stored) {
            Ok(Source::Sops { file, age_key }) => [file.config_map, age_key.secret]
                .iter()
                .for_each(|name| self.depend_on(namespace, name)),
            Ok(Source::Vault(vault)) => wait = vault.refresh_interval().ok(),
            Ok(Source::Generate(generator)) => {
                let seed = self.sync_seed(stored, &generator, used.contains(name)).await?;
                (status["rotatedAt"], wait) = (seed.rotated_at.into(), seed.due_in);
                is_seed_missing = seed.is_missing;
            }
            // The resolver reports it.
            Err(_) => {}
        }
        let readiness = match resolver.check(name).await {
            _ if is_seed_missing => Readiness {
                is_ready: false,
                reason: "SeedMissing",
                message: format!(
                    "the Secret {} with the seed of the values is missing; restore it, or, to get new values, create it \
                     with 32 random bytes under the key {SEED_KEY:?}",
                    seed_name(name)
                ),
            },
            Ok(()) => Readiness {
                is_ready: true,
                reason: "Available",
                message: String::new(),
            },
            Err(error) => Readiness {
                is_ready: false,
                reason: "Unavailable",
                message: format!("{:.1024}", error.to_string()),
            },
        };
        let path = format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/secretsources/{name}");
        self.objects.client().report(&path, stored, status, &readiness).await?;
        Ok(wait)
    }

    async fn sync_secret(&self, secret: &Secret, resolver: &mut Resolver) -> Result<(), ControlError> {
        if !reference::is_enabled(secret) {
            return Ok(());
        }
        tokio::task::yield_now().await;
        match resolver.data(secret).await {
            Ok(data) => {
                let revision = self.fingerprint(secret, &data).await?;
                let generators = Vec::from_iter(resolver.generators(secret)).join(",");
                if annotation(&secret.metadata, REVISION) != revision
                    || annotation(&secret.metadata, GENERATORS) != generators
                {
                    let generators = Some(generators).filter(|names| !names.is_empty());
                    let patch = json!({"metadata": {"annotations": {REVISION: revision, GENERATORS: generators}}});
                    self.objects.merge::<Secret>(&Key::of(secret), "", &patch).await?;
                }
            }
            Err(error) => self.recorder.warning(secret, "FailedToResolve", error.to_string()),
        }
        Ok(())
    }

    /// Returns a keyed hash, so that a reader of the annotation cannot test guesses of the values.
    async fn fingerprint(&self, secret: &Secret, data: &BTreeMap<String, ByteString>) -> Result<String, ControlError> {
        let key = self.objects.client().cluster_key("engenho-cofre-key").await?;
        let hash = blake3::keyed_hash(&key, json!([Key::of(secret).to_string(), data]).to_string().as_bytes());
        Ok(hash.to_hex()[..16].to_owned())
    }
}
