//! Aggregated APIs: groups and versions that servers elsewhere serve, as APIServices say.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use engenho_apimachinery::json::{flag, int, items, text};
use engenho_catalog::Catalog;
use engenho_catalog::catalog::version_order;
use parking_lot::Mutex;
use serde_json::Value;

use crate::base::base64;
use crate::outbound::Roots;
use crate::outbound::services::ServiceRef;
use crate::protocol::status::Status;
use crate::storage::watched::Watched;
use crate::storage::{Storage, parse_stored};

const PREFIX: &str = "/registry/apiregistration.k8s.io/apiservices/";

/// A group and version that is served elsewhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Remote {
    pub group: String,
    pub version: String,
    pub namespace: String,
    pub service: String,
    pub port: u16,
    pub roots: Roots,
    /// Whether it was found to answer.
    pub available: bool,
    pub group_priority: i64,
    pub version_priority: i64,
}

impl Remote {
    /// Reads an APIService; `None` if it is a local one.
    pub fn read(object: &Value) -> Option<Self> {
        let spec = &object["spec"];
        let service = Some(&spec["service"]).filter(|service| service.is_object())?;
        let roots = match text(&spec["caBundle"]) {
            _ if flag(&spec["insecureSkipTLSVerify"]) => Roots::Unverified,
            "" => Roots::System,
            encoded => Roots::Bundle(base64::decode_standard(encoded).unwrap_or_default().into()),
        };
        let conditions = items(&object["status"]["conditions"]).iter();
        let mut available = conditions.filter(|condition| condition["type"] == "Available");
        Some(Self {
            group: text(&spec["group"]).to_owned(),
            version: text(&spec["version"]).to_owned(),
            namespace: text(&service["namespace"]).to_owned(),
            service: text(&service["name"]).to_owned(),
            port: u16::try_from(int(&service["port"]))
                .ok()
                .filter(|port| *port != 0)
                .unwrap_or(443),
            roots,
            available: available.any(|condition| condition["status"] == "True"),
            group_priority: int(&spec["groupPriorityMinimum"]),
            version_priority: int(&spec["versionPriority"]),
        })
    }

    /// The Service behind it.
    pub fn service(&self) -> ServiceRef<'_> {
        ServiceRef {
            namespace: &self.namespace,
            name: &self.service,
            port: self.port,
        }
    }

    /// `group/version`
    pub fn api_version(&self) -> String {
        format!("{}/{}", self.group, self.version)
    }
}

/// The aggregated APIs, read from this replica's store when an APIService has changed, before the next request.
#[derive(Default)]
pub(crate) struct Aggregates {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    remotes: Arc<Remotes>,
    watched: Watched,
}

impl fmt::Debug for Aggregates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Aggregates").finish_non_exhaustive()
    }
}

impl Aggregates {
    /// The aggregated API server that serves a path, if there is one.
    pub fn remote(&self, storage: &Storage, path: &str) -> Result<Option<Arc<Remote>>, Status> {
        if !path.starts_with("/apis/") && !path.starts_with("/openapi/v3/apis/") {
            return Ok(None);
        }
        let remotes = self.current(storage)?;
        Ok(remotes.of_path(path).or_else(|| remotes.of_schema(path)))
    }

    /// What is served elsewhere as of this replica's newest revision. Built-in groups never are.
    pub fn current(&self, storage: &Storage) -> Result<Arc<Remotes>, Status> {
        let mut state = self.state.lock();
        let unchanged = state.watched.is_unchanged(&storage.client().store);
        if !unchanged {
            let found = storage.list(PREFIX)?;
            let mut all = BTreeMap::new();
            for kv in &found.kvs {
                let object = parse_stored(&storage.open(kv)?.bytes)?;
                let remote = Remote::read(&object);
                let own = |of: &Remote| of.group.is_empty() || Catalog::builtin().group(&of.group).is_some();
                if let Some(remote) = remote.filter(|remote| !own(remote)) {
                    all.insert((remote.group.clone(), remote.version.clone()), Arc::new(remote));
                }
            }
            // Only what differs makes documents anew.
            if state.remotes.all != all {
                state.remotes = Arc::new(Remotes::new(all));
            }
            state.watched.follow(&storage.client().store, PREFIX, found.revision);
        }
        Ok(state.remotes.clone())
    }
}

/// Group and version.
pub(crate) type Key = (String, String);

/// What is served elsewhere, and what it says of itself.
#[derive(Debug, Default)]
pub(crate) struct Remotes {
    /// By group and version.
    pub all: BTreeMap<Key, Arc<Remote>>,
    /// Aggregated discovery of each, with the time of reading.
    pub discovered: Mutex<BTreeMap<Key, (u64, Value)>>,
    /// Paths of OpenAPI v3 of each, with the time of reading.
    pub schemas: Mutex<BTreeMap<Key, (u64, Value)>>,
}

impl Remotes {
    /// Creates the set with empty document caches.
    pub fn new(all: BTreeMap<Key, Arc<Remote>>) -> Self {
        Self { all, ..Self::default() }
    }

    /// Whether nothing is served elsewhere.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The server of a path, if it is another: `/apis/GROUP/VERSION/…`.
    pub fn of_path(&self, path: &str) -> Option<Arc<Remote>> {
        if self.all.is_empty() {
            return None;
        }
        let mut parts = path.trim_matches('/').split('/');
        let (Some("apis"), Some(group), Some(version)) = (parts.next(), parts.next(), parts.next()) else {
            return None;
        };
        self.all.get(&(group.to_owned(), version.to_owned())).cloned()
    }

    /// The server of a path below `/openapi/v3/`.
    pub fn of_schema(&self, path: &str) -> Option<Arc<Remote>> {
        self.of_path(path.strip_prefix("/openapi/v3")?)
    }

    /// Versions of a group, the preferred one first.
    pub fn versions(&self, group: &str) -> Vec<&Arc<Remote>> {
        let mut versions: Vec<_> = self.all.values().filter(|remote| remote.group == group).collect();
        versions.sort_by(|a, b| {
            let by_priority = b.version_priority.cmp(&a.version_priority);
            by_priority.then_with(|| version_order(&a.version, &b.version))
        });
        versions
    }

    /// Names of the groups, the most important first.
    pub fn groups(&self) -> Vec<(i64, &str)> {
        let mut groups: BTreeMap<&str, i64> = BTreeMap::new();
        for remote in self.all.values() {
            let priority = groups.entry(&remote.group).or_default();
            *priority = (*priority).max(remote.group_priority);
        }
        let mut groups: Vec<(i64, &str)> = groups.into_iter().map(|(name, priority)| (priority, name)).collect();
        groups.sort_by_key(|(priority, name)| (std::cmp::Reverse(*priority), *name));
        groups
    }
}
