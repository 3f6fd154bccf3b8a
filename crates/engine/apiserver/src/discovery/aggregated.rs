//! The aggregation layer's registry: APIServices that delegate a group version to an aggregated API server.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use engenho_apimachinery::json::{flag, int, items, text};
use engenho_apimachinery::storage_key;
use engenho_catalog::Catalog;
use parking_lot::Mutex;
use serde_json::Value;

use crate::base::base64;
use crate::outbound::Roots;
use crate::outbound::services::ServiceRef;
use crate::protocol::status::Status;
use crate::storage::change_detector::ChangeDetector;
use crate::storage::{Storage, parse_stored};

/// An APIService that is backed by an aggregated API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemoteApiService {
    pub group: String,
    pub version: String,
    pub namespace: String,
    pub service: String,
    pub port: u16,
    pub roots: Roots,
    /// True if the `Available` condition is true.
    pub available: bool,
    pub group_priority: i64,
    pub version_priority: i64,
}

impl RemoteApiService {
    /// Parses an APIService; `None` for a local one.
    pub(crate) fn read(object: &Value) -> Option<Self> {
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

    /// Returns the Service of the aggregated API server.
    pub(crate) fn service(&self) -> ServiceRef<'_> {
        ServiceRef {
            namespace: &self.namespace,
            name: &self.service,
            port: self.port,
        }
    }

    /// Returns `group/version`.
    pub(crate) fn api_version(&self) -> String {
        format!("{}/{}", self.group, self.version)
    }
}

/// Cache of the remote APIServices. After a change, the next request reloads it from the local replica.
pub(crate) struct Aggregator {
    builtin: &'static Catalog,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    remotes: Arc<RemoteApiServices>,
    change_detector: ChangeDetector,
}

impl fmt::Debug for Aggregator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Aggregates").finish_non_exhaustive()
    }
}

impl Aggregator {
    /// Creates an empty cache.
    pub(crate) fn new(builtin: &'static Catalog) -> Self {
        Self {
            builtin,
            state: Mutex::default(),
        }
    }

    /// Returns the APIService that serves a path, if it is a remote one.
    pub(crate) fn remote(&self, storage: &Storage, path: &str) -> Result<Option<Arc<RemoteApiService>>, Status> {
        if !path.starts_with("/apis/") && !path.starts_with("/openapi/v3/apis/") {
            return Ok(None);
        }
        let remotes = self.current(storage)?;
        Ok(remotes.of_path(path).or_else(|| remotes.of_schema(path)))
    }

    /// Returns the remote APIServices as of the local replica's latest revision. Those of built-in groups are ignored.
    pub(crate) fn current(&self, storage: &Storage) -> Result<Arc<RemoteApiServices>, Status> {
        let mut state = self.state.lock();
        let unchanged = state.change_detector.is_unchanged();
        if !unchanged {
            let found = storage.list(storage_key::API_SERVICES)?;
            let mut all = BTreeMap::new();
            let mut builtin_priorities: BTreeMap<String, i64> = BTreeMap::new();
            for kv in &found.kvs {
                let object = parse_stored(&storage.open(kv)?.bytes)?;
                let group = text(&object["spec"]["group"]);
                if group.is_empty() || self.builtin.group(group).is_some() {
                    let priority = builtin_priorities.entry(group.to_owned()).or_default();
                    *priority = int(&object["spec"]["groupPriorityMinimum"]).max(*priority);
                } else if let Some(remote) = RemoteApiService::read(&object) {
                    all.insert((remote.group.clone(), remote.version.clone()), Arc::new(remote));
                }
            }
            // Keep the cached discovery documents unless an APIService has really changed.
            if state.remotes.all != all || state.remotes.builtin_priorities != builtin_priorities {
                state.remotes = Arc::new(RemoteApiServices::new(all, builtin_priorities));
            }
            state
                .change_detector
                .follow(&storage.client().store, storage_key::API_SERVICES, found.revision);
        }
        Ok(state.remotes.clone())
    }
}

/// Group and version.
pub(crate) type Key = (String, String);

/// The remote APIServices and their cached discovery documents.
#[derive(Debug, Default)]
pub(crate) struct RemoteApiServices {
    /// By group and version.
    pub all: BTreeMap<Key, Arc<RemoteApiService>>,
    /// The priority of each built-in group that has an APIService.
    pub builtin_priorities: BTreeMap<String, i64>,
    /// Aggregated discovery document of each group version, with its fetch time in Unix milliseconds.
    pub discovered: Mutex<BTreeMap<Key, (u64, Value)>>,
    /// OpenAPI v3 paths of each group version, with their fetch time in Unix milliseconds.
    pub schemas: Mutex<BTreeMap<Key, (u64, Value)>>,
}

impl RemoteApiServices {
    /// Creates the set with empty document caches.
    pub(crate) fn new(all: BTreeMap<Key, Arc<RemoteApiService>>, builtin_priorities: BTreeMap<String, i64>) -> Self {
        Self {
            all,
            builtin_priorities,
            ..Self::default()
        }
    }

    /// Returns whether there are no remote APIServices.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the remote APIService for a path `/apis/GROUP/VERSION/…`.
    pub(crate) fn of_path(&self, path: &str) -> Option<Arc<RemoteApiService>> {
        if self.all.is_empty() {
            return None;
        }
        let mut parts = path.trim_matches('/').split('/');
        let (Some("apis"), Some(group), Some(version)) = (parts.next(), parts.next(), parts.next()) else {
            return None;
        };
        self.all.get(&(group.to_owned(), version.to_owned())).cloned()
    }

    /// Returns the remote APIService for a path below `/openapi/v3/`.
    pub(crate) fn of_schema(&self, path: &str) -> Option<Arc<RemoteApiService>> {
        self.of_path(path.strip_prefix("/openapi/v3")?)
    }

    /// Returns the versions of a group.
    pub(crate) fn versions(&self, group: &str) -> impl Iterator<Item = &Arc<RemoteApiService>> {
        self.all.values().filter(move |remote| remote.group == group)
    }

    /// Returns the groups and their priorities, highest priority first.
    pub(crate) fn groups(&self) -> Vec<(i64, &str)> {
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
