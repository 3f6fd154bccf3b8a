//! API objects that pods need to start: ConfigMaps, Secrets, RuntimeClasses and Namespaces, and informers for Services
//! and this Node.
//!
//! ConfigMaps and Secrets are fetched when a container starts, so that it gets their latest state. While the API server
//! is unavailable, the last fetched copy is used, so that containers can still restart. Those copies are kept in memory
//! only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::pod_grants;
use engenho_client::{Client, Error, Key, Kind, Selector, Watch, WatchEvent};
use engenho_mounts::secret_references;
use engenho_podspec::References;
use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, Secret, Service};
use k8s_openapi::api::node::v1::RuntimeClass;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clock;

/// Timeout of one API request, and of the Service informer's initial sync.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Short, because the admission of other pods waits for it.
const LIVE_NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of cached objects per kind.
const CACHED_MAX: usize = 512;

/// A failure to fetch an object.
#[derive(Debug, Clone, thiserror::Error)]
#[error("failed to get {kind} {name}: {problem}")]
pub(crate) struct ReadError {
    kind: &'static str,
    name: String,
    problem: String,
}

/// ConfigMaps and Secrets by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct EnvSources {
    pub config_maps: BTreeMap<String, Arc<ConfigMap>>,
    pub secrets: BTreeMap<String, Arc<Secret>>,
}

/// The Services of all namespaces, or `None` until they are first listed.
type Services = Option<BTreeMap<Key, Arc<Service>>>;

/// Fetches objects on demand, and watches the objects that all pods need.
pub(crate) struct ApiObjects {
    client: Client,
    /// A client that may read Namespaces.
    reader: Client,
    namespaces: FallbackCache<Namespace>,
    config_maps: FallbackCache<ConfigMap>,
    secrets: FallbackCache<Secret>,
    /// Secrets with their references resolved, by pod UID and name.
    resolved: FallbackCache<Secret>,
    classes: FallbackCache<RuntimeClass>,
    services: watch::Receiver<Services>,
    node: watch::Receiver<Option<Arc<Node>>>,
}

impl ApiObjects {
    /// Returns the reader, and the future that runs the Service and Node informers until `stop` is cancelled.
    pub(crate) fn new(
        client: Client,
        reader: Client,
        node_name: String,
        stop: CancellationToken,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (writer, services) = watch::channel(None);
        let (own, node) = watch::channel(None);
        let objects = Self {
            client: client.clone(),
            reader,
            namespaces: FallbackCache::new("namespace"),
            config_maps: FallbackCache::new("configmap"),
            secrets: FallbackCache::new("secret"),
            resolved: FallbackCache::new("secret"),
            classes: FallbackCache::new("runtimeclass"),
            services,
            node,
        };
        let following = async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = watch_services(&client, writer) => {}
                () = watch_node(&client, &node_name, own) => {}
            }
        };
        (objects, following)
    }

    /// Returns the Services of all namespaces, stripped of fields that environment variables do not need. Waits briefly
    /// for the informer to sync; without the API server, a container starts without Service environment variables.
    pub(crate) async fn services(&self) -> Vec<Arc<Service>> {
        let mut services = self.services.clone();
        let Ok(Ok(all)) = tokio::time::timeout(READ_TIMEOUT, services.wait_for(Option::is_some)).await else {
            tracing::warn!("Service informer has not synced; starting container without Service environment variables");
            return Vec::new();
        };
        all.iter().flat_map(BTreeMap::values).cloned().collect()
    }

    /// Watches this node's Node object; `None` until it is first observed.
    pub(crate) fn node(&self) -> watch::Receiver<Option<Arc<Node>>> {
        self.node.clone()
    }

    /// Reads a Node from the API server, bypassing the watch. Returns `None` if that fails.
    pub(crate) async fn live_node(&self, name: &str) -> Option<Node> {
        let nodes = self.client.all::<Node>().or_stale();
        tokio::time::timeout(LIVE_NODE_TIMEOUT, nodes.get(name))
            .await
            .ok()?
            .ok()
    }

    /// Fetches the ConfigMaps and Secrets that a container's environment references, concurrently. Missing ones are
    /// omitted.
    pub(crate) async fn env_sources(
        &self,
        namespace: &str,
        pod_uid: &str,
        references: &References,
    ) -> Result<EnvSources, ReadError> {
        let maps = references.config_maps.iter().map(|name| async move {
            let found = self.config_maps.read(&self.client, namespace, name).await?;
            Ok::<_, ReadError>(found.map(|found| (name.clone(), found)))
        });
        let secrets = references.secrets.iter().map(|name| async move {
            let found = match self.secret(namespace, name).await? {
                Some(secret) if secret_references::has_references(&secret) => {
                    Some(self.resolve(pod_uid, name, secret).await?)
                }
                other => other,
            };
            Ok::<_, ReadError>(found.map(|found| (name.clone(), found)))
        });
        let (config_maps, secrets) = tokio::try_join!(try_join_all(maps), try_join_all(secrets))?;
        Ok(EnvSources {
            config_maps: config_maps.into_iter().flatten().collect(),
            secrets: secrets.into_iter().flatten().collect(),
        })
    }

    /// Resolves a Secret's references. While a source fails, only a pod that has had the values gets them again, so
    /// that its containers can restart.
    async fn resolve(&self, pod_uid: &str, name: &str, secret: Arc<Secret>) -> Result<Arc<Secret>, ReadError> {
        let key = (pod_uid.to_owned(), name.to_owned());
        let resolved = secret_references::resolve_values(&self.client, secret)
            .await
            .or_else(|error| {
                let earlier = self.resolved.objects.lock().get(&key).map(|(secret, _)| secret.clone());
                earlier.ok_or_else(|| ReadError {
                    kind: self.resolved.kind,
                    name: name.to_owned(),
                    problem: error.to_string(),
                })
            })?;
        self.resolved.insert(key, resolved.clone());
        Ok(resolved)
    }

    /// Reads a Secret.
    pub(crate) async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Arc<Secret>>, ReadError> {
        self.secrets.read(&self.client, namespace, name).await
    }

    /// Reads a RuntimeClass.
    pub(crate) async fn runtime_class(&self, name: &str) -> Result<Option<Arc<RuntimeClass>>, ReadError> {
        self.classes.read(&self.client, "", name).await
    }

    /// Returns the UID of the Namespace in which a pod was created, unless that is gone or cannot be read.
    pub(crate) async fn namespace_uid(&self, pod: &Pod) -> Option<String> {
        let created = pod.metadata.creation_timestamp.as_ref()?;
        let name = pod.metadata.namespace.as_deref()?;
        let namespace = self.namespaces.read(&self.reader, "", name).await.ok()??;
        // A namespace that is younger than the pod has only inherited the name.
        let is_own = namespace.metadata.creation_timestamp.as_ref()? <= created;
        namespace.metadata.uid.clone().filter(|_| is_own)
    }

    /// Returns an annotation of a Namespace, or an empty string.
    pub(crate) async fn annotation(&self, namespace: &str, key: &str) -> Result<String, ReadError> {
        let namespace = self.namespaces.read(&self.reader, "", namespace).await?;
        let value = namespace.and_then(|namespace| namespace.metadata.annotations.as_ref()?.get(key).cloned());
        Ok(value.unwrap_or_default())
    }

    /// Returns whether a namespace has one of the [`pod_grants`], or the leader has yet to write them.
    pub(crate) async fn is_granted(&self, namespace: &str, grant: &str) -> Result<bool, ReadError> {
        // The order matters: the leader writes this after the grants.
        let is_pending = self.annotation("kube-system", pod_grants::STATE).await? != pod_grants::RECORDED;
        Ok(is_pending || self.annotation(namespace, grant).await? == "true")
    }
}

/// The last fetched objects of one kind, served while the API server is unavailable.
struct FallbackCache<K> {
    kind: &'static str,
    /// Objects by namespace and name, with the time of their last use.
    objects: Mutex<BTreeMap<(String, String), (Arc<K>, u64)>>,
}

impl<K: Kind> FallbackCache<K> {
    fn new(kind: &'static str) -> Self {
        Self {
            kind,
            objects: Mutex::default(),
        }
    }

    /// `namespace` is empty for a cluster-scoped kind.
    async fn read(&self, client: &Client, namespace: &str, name: &str) -> Result<Option<Arc<K>>, ReadError> {
        let api = client.namespaced::<K>(namespace).or_stale();
        let key = (namespace.to_owned(), name.to_owned());
        let problem = match tokio::time::timeout(READ_TIMEOUT, api.get_opt(name)).await {
            Ok(Ok(Some(object))) => {
                let object = Arc::new(object);
                self.insert(key, object.clone());
                return Ok(Some(object));
            }
            Ok(Ok(None)) => {
                self.objects.lock().remove(&key);
                return Ok(None);
            }
            // A 4xx response is authoritative. Only server errors and timeouts fall back to the cache.
            Ok(Err(Error::Api(status))) if status.code < 500 => status.message,
            other => {
                let mut objects = self.objects.lock();
                if let Some((object, used)) = objects.get_mut(&key) {
                    *used = clock::now_ms();
                    return Ok(Some(object.clone()));
                }
                match other {
                    Ok(Err(error)) => error.to_string(),
                    _ => "request to the API server timed out".to_owned(),
                }
            }
        };
        Err(ReadError {
            kind: self.kind,
            name: name.to_owned(),
            problem,
        })
    }

    fn insert(&self, key: (String, String), object: Arc<K>) {
        let mut objects = self.objects.lock();
        if objects.len() >= CACHED_MAX && !objects.contains_key(&key) {
            let oldest = objects.iter().min_by_key(|(_, (_, used))| *used);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                objects.remove(&oldest);
            }
        }
        objects.insert(key, (object, clock::now_ms()));
    }
}

async fn watch_services(client: &Client, services: watch::Sender<Services>) {
    let entry = |mut service: Service| {
        service.metadata.annotations = None;
        service.status = None;
        (Key::of(&service), Arc::new(service))
    };
    let mut events = client.all::<Service>().watch(Watch::all().paged());
    loop {
        match events.next().await {
            WatchEvent::Listed(list) => {
                // The informer's cache supplies the last version of a Service that cannot be decoded.
                services.send_replace(Some(list.objects().map(entry).collect()));
            }
            WatchEvent::Applied(service) => {
                services.send_modify(|all| {
                    all.get_or_insert_default()
                        .extend([entry(Arc::unwrap_or_clone(service))])
                });
            }
            WatchEvent::Deleted(service) => {
                services.send_modify(|all| drop(all.get_or_insert_default().remove(&Key::of(&*service))));
            }
            WatchEvent::Failed(error) => tracing::debug!(%error, "failed to watch Services; retrying"),
        }
    }
}

async fn watch_node(client: &Client, name: &str, own: watch::Sender<Option<Arc<Node>>>) {
    let mut events = client.all::<Node>().watch(Watch::new(Selector::name(name)).paged());
    loop {
        let node = match events.next().await {
            WatchEvent::Listed(list) => list.objects().last().map(Arc::new),
            WatchEvent::Applied(node) => Some(node),
            WatchEvent::Deleted(_) => None,
            WatchEvent::Failed(error) => {
                tracing::debug!(%error, "failed to watch the Node; retrying");
                None
            }
        };
        // Keep the last observed Node until there is a new one.
        if node.is_some() {
            own.send_replace(node);
        }
    }
}
