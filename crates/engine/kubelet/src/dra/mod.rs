//! Dynamic resource allocation (DRA) on the node: has drivers prepare a pod's ResourceClaims before its sandbox is
//! created, and unprepare them once the last pod that uses them has stopped.
//!
//! `plugins` tracks the registered drivers and `client` calls them. `claims` records which pod uses which claim, and
//! `checkpoint` keeps that across restarts. Error texts are upstream's, because they appear in pod events.

mod checkpoint;
mod claims;
mod client;
mod error;
mod health;
mod metrics;
mod plugins;
mod slices;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_client::{Client, Error};
use engenho_features::{Feature, Features};
use foundation::sync::{KeyGuard, KeyedMutex};
use foundation::task;
use k8s_openapi::api::core::v1::{Container, Node, Pod, ResourceStatus};
use k8s_openapi::api::resource::v1::ResourceClaim;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::checkpoint::Checkpoint;
use self::claims::{ClaimKey, ClaimUse};
use self::error::DraError;
use self::metrics::Metrics;
use self::plugins::Plugins;
use self::slices::SliceWiper;

/// Messages and client of the v1 service.
mod v1 {
    #![allow(dead_code, missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
}

/// Client of the v1beta1 service.
mod v1beta1 {
    #![allow(dead_code, missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1beta1");
}

/// Messages and client of the device health service.
mod v1alpha1 {
    #![allow(dead_code, missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
    tonic::include_proto!("v1alpha1");
}

/// Timeout of one request to the API server.
const API_TIMEOUT: Duration = Duration::from_secs(10);
/// A driver's ResourceSlices are deleted when it has been unreachable this long: enough for a restart of its pod.
const WIPE_DELAY: Duration = Duration::from_secs(30);

/// Dependencies of [`Dra`].
pub(crate) struct DraOptions<'a> {
    pub client: Client,
    pub features: Features,
    /// The kubelet's root directory.
    pub dir: &'a Path,
    pub node: watch::Receiver<Option<Arc<Node>>>,
    pub registry: &'a prometheus::Registry,
    pub tasks: TaskTracker,
    pub stop: CancellationToken,
}

/// The kubelet's DRA manager.
pub(crate) struct Dra {
    client: Client,
    features: Features,
    plugins: Arc<Plugins>,
    checkpoint: Arc<Checkpoint>,
    /// Per-claim mutexes, held across driver calls so that a claim is never prepared and unprepared at once.
    locks: KeyedMutex<ClaimKey>,
    metrics: Metrics,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Dra {
    /// Loads the checkpoint and starts deleting the node's ResourceSlices: no driver has registered yet, and those that
    /// are running publish theirs again.
    ///
    /// # Errors
    /// A metric is already registered.
    pub(crate) fn start(options: DraOptions<'_>) -> Result<Arc<Self>, prometheus::Error> {
        let DraOptions {
            client, tasks, stop, ..
        } = options;
        let metrics = Metrics::register(options.registry)?;
        let wiper = SliceWiper::new(client.clone(), options.node);
        let watches_health = options.features.enabled(Feature::ResourceHealthStatus);
        let plugins = Plugins::new(wiper.clone(), WIPE_DELAY, watches_health, tasks.clone(), stop.clone());
        let wipe = async move { wiper.wipe(None).await };
        task::isolated(
            "initial ResourceSlice wipe",
            stop.clone().run_until_cancelled_owned(wipe),
        )
        .spawn_tracked(&tasks);
        let checkpoint = Checkpoint::load(options.dir);
        metrics.set_in_use(&checkpoint.claims().count_by_driver());
        Ok(Arc::new(Self {
            client,
            features: options.features,
            plugins,
            checkpoint,
            locks: KeyedMutex::default(),
            metrics,
            tasks,
            stop,
        }))
    }

    /// The handler of `DRAPlugin` registration sockets.
    pub(crate) fn plugin_handler(&self) -> &dyn engenho_mounts::PluginHandler {
        &*self.plugins
    }

    /// Returns whether a pod has claims that still have to be unprepared.
    pub(crate) fn has_claims(&self, pod_uid: &str) -> bool {
        self.checkpoint.claims().of_pod(pod_uid).next().is_some()
    }

    /// Returns the UIDs of all pods with claims that still have to be unprepared.
    pub(crate) fn pods(&self) -> BTreeSet<String> {
        self.checkpoint.claims().pods()
    }

    /// Prepares all claims of a pod, including those that no container references. Cancel-safe.
    ///
    /// # Errors
    /// A claim is not reserved for the pod, or a driver is missing or failed. The caller retries.
    pub(crate) async fn prepare(self: &Arc<Self>, pod: &Pod) -> Result<(), DraError> {
        let started = Instant::now();
        let result = match claims::references(pod) {
            Ok(references) if references.is_empty() => return Ok(()),
            Ok(references) => Box::pin(self.prepare_claims(pod, references)).await,
            Err(error) => Err(error),
        };
        self.record("PrepareResources", started, result.is_err());
        result.map_err(|error| DraError::Prepare { error: Box::new(error) })
    }

    async fn prepare_claims(self: &Arc<Self>, pod: &Pod, references: Vec<claims::Reference>) -> Result<(), DraError> {
        // Nothing is recorded until all checks pass: a pod whose driver was never installed must stay deletable.
        let mut uses = Vec::new();
        for reference in references {
            let claim = self.fetch(&reference.key).await?;
            let claim_use = ClaimUse::check(pod, reference, &claim)?;
            for driver in &claim_use.drivers {
                self.plugins.get(driver)?;
            }
            uses.push(claim_use);
        }
        let locks = self
            .lock(uses.iter().map(|one| one.reference.key.clone()).collect())
            .await;
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        self.checkpoint.claims().add_pod(&uid, uses)?;
        let this = self.clone();
        self.run_detached(locks, async move {
            // First, so that a restart during the calls still leads to NodeUnprepareResources.
            this.checkpoint.save().await?;
            let batches = this.checkpoint.claims().to_prepare(&uid);
            for (driver, batch) in batches {
                let prepared = this.plugins.get(&driver)?.prepare(batch, &this.metrics).await?;
                this.checkpoint.claims().set_prepared(&driver, prepared);
            }
            this.checkpoint.save().await
        })
        .await
    }

    /// Returns the CDI device IDs for the claims and requests that a container references.
    ///
    /// # Errors
    /// The pod's claims were not prepared, and cannot be now.
    pub(crate) async fn cdi_devices(
        self: &Arc<Self>,
        pod: &Pod,
        container: &Container,
    ) -> Result<Vec<String>, DraError> {
        let wanted = claims::of_container(pod, container);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        // The sandbox can be older than the checkpoint, if that was lost or the sandbox is from a release without DRA.
        if !wanted.is_empty() && !self.checkpoint.claims().has_devices(uid) {
            self.prepare(pod).await?;
        }
        Ok(self.checkpoint.claims().cdi_devices(uid, &wanted))
    }

    /// Returns the claims that a container references, with their devices.
    pub(crate) fn resources(
        &self,
        pod_uid: &str,
        container: &Container,
    ) -> Vec<crate::pod_resources_v1::DynamicResource> {
        let wanted = container.resources.as_ref().and_then(|all| all.claims.as_deref());
        self.checkpoint.claims().resources(pod_uid, wanted.unwrap_or_default())
    }

    /// Returns the health of the devices of a container's claims, for `allocatedResourcesStatus`.
    pub(crate) fn health(&self, pod_uid: &str, container: &Container) -> Vec<ResourceStatus> {
        let has_messages = self.features.enabled(Feature::ResourceHealthStatusMessage);
        let lookup = |driver: &str, pool: &str, device: &str| {
            let mut health = self.plugins.health(driver, pool, device);
            health.message = health.message.filter(|_| has_messages);
            health
        };
        let wanted = container.resources.iter().flat_map(|all| all.claims.iter().flatten());
        wanted
            .filter_map(|one| self.checkpoint.claims().status(pod_uid, one, lookup))
            .collect()
    }

    /// Waits until the health of a device has changed. Supports one caller.
    pub(crate) async fn health_changed(&self) {
        self.plugins.health_changed.notified().await;
    }

    /// Releases the claims of a stopped pod, and unprepares those that no other pod uses. Needs no API server.
    /// Cancel-safe.
    ///
    /// # Errors
    /// A driver is missing or failed. The caller retries.
    pub(crate) async fn unprepare(self: &Arc<Self>, pod_uid: &str) -> Result<(), DraError> {
        let keys: BTreeSet<ClaimKey> = self
            .checkpoint
            .claims()
            .of_pod(pod_uid)
            .map(|claim| claim.key.clone())
            .collect();
        if keys.is_empty() {
            return Ok(());
        }
        let started = Instant::now();
        let locks = self.lock(keys).await;
        let (this, uid) = (self.clone(), pod_uid.to_owned());
        let unpreparing = self.run_detached(locks, async move {
            let batches = this.checkpoint.claims().begin_unprepare(&uid);
            for (driver, batch) in batches {
                this.plugins.get(&driver)?.unprepare(batch, &this.metrics).await?;
            }
            this.checkpoint.claims().remove_pod(&uid);
            // A stale checkpoint only causes a repeated call after a restart, so a full disk must not block the
            // deletion.
            if let Err(error) = this.checkpoint.save().await {
                tracing::warn!(
                    uid,
                    error = error.to_string(),
                    "failed to remove a pod from the DRA checkpoint"
                );
            }
            Ok(())
        });
        let result = unpreparing.await;
        self.record("UnprepareResources", started, result.is_err());
        result.map_err(|error| DraError::Unprepare { error: Box::new(error) })
    }

    async fn fetch(&self, key: &ClaimKey) -> Result<ResourceClaim, DraError> {
        let api = self.client.namespaced::<ResourceClaim>(&key.namespace).or_stale();
        let error = match tokio::time::timeout(API_TIMEOUT, api.get(&key.name)).await {
            Ok(Ok(claim)) => return Ok(claim),
            Ok(Err(Error::Api(status))) => status.message.clone(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "context deadline exceeded".to_owned(),
        };
        Err(DraError::Fetch {
            name: key.name.clone(),
            error,
        })
    }

    /// Locks claims in key order, which rules out deadlocks between pods that share several.
    async fn lock(&self, keys: BTreeSet<ClaimKey>) -> Vec<KeyGuard> {
        let mut guards = Vec::new();
        for key in keys {
            guards.push(self.locks.lock(key).await);
        }
        guards
    }

    /// Runs driver calls in their own task, which holds the locks. If the calls were cancelled with a deleted pod's
    /// worker, the driver could finish NodePrepareResources after it had answered NodeUnprepareResources.
    async fn run_detached(
        &self,
        locks: Vec<KeyGuard>,
        calls: impl Future<Output = Result<(), DraError>> + Send + 'static,
    ) -> Result<(), DraError> {
        let calls = self.stop.clone().run_until_cancelled_owned(Box::pin(calls));
        let task = task::isolated("DRA driver call", async move {
            let _locks = locks;
            calls.await
        })
        .spawn_tracked(&self.tasks);
        let result = task.await.map_err(|error| DraError::Interrupted(error.to_string()))?;
        result.unwrap_or(Err(DraError::Stopping))
    }

    fn record(&self, operation: &str, started: Instant, is_error: bool) {
        self.metrics.observe_operation(operation, is_error, started.elapsed());
        self.metrics.set_in_use(&self.checkpoint.claims().count_by_driver());
    }
}
