//! Translation of the routes in a replica's store, for the time without a leader. It writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{Key, Kind};
use engenho_endpoints::{ADDRESS_SETTINGS, POOL_KEY};
use engenho_gateway_config::Entries;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::addresses::plan::Allocations;
use crate::addresses::services::is_balancer;
use crate::api::{self, Id};
use crate::endpoint_slices::service_of;
use crate::host::Host;
use crate::names::SYSTEM;
use crate::order::Order;
use crate::translate::grants::{Lists, NamespaceGrants};
use crate::translate::inside::{self, Listed};
use crate::translate::{Certificate, Cluster, Layout, Missing, Network, Translator};
use crate::{addresses, cluster, host_records};

/// The inputs of [`StoredRoutes::read`].
pub struct StoredSetup {
    /// The replica's API server.
    pub api: ApiServer,
    /// The cluster's pod CIDRs, comma-separated.
    pub pod_cidr: String,
    /// The members.
    pub hosts: Vec<Host>,
    /// Selects the defaults of `--profile hardened`.
    pub is_hardened: bool,
    /// Corrects the stored EndpointSlices.
    pub slice_amendment: Option<Arc<dyn Fn(&mut EndpointSlice) + Send + Sync>>,
}

impl StoredSetup {
    /// Returns a setup without members or corrections.
    pub fn new(api: ApiServer, pod_cidr: String) -> Self {
        Self {
            api,
            pod_cidr,
            hosts: Vec::new(),
            is_hardened: false,
            slice_amendment: None,
        }
    }
}

/// The gateway's configuration according to one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoredRoutes {
    /// The entries of Gateways and Ingresses. They include private keys.
    pub entries: Entries,
    /// All assigned virtual IPs.
    pub virtual_ips: BTreeSet<IpAddr>,
    /// True if there are caixa applications, whose HTTP contracts have no entries here.
    pub has_applications: bool,
}

impl StoredRoutes {
    /// Translates the replica's objects as a new leader would. Blocking.
    pub fn read(setup: &StoredSetup) -> Self {
        let mut stored = Stored::new(setup);
        let mut slices = BTreeMap::<Key, Vec<_>>::new();
        for mut slice in stored.all::<EndpointSlice>(storage_key::ENDPOINT_SLICES) {
            if let Some(amend) = &setup.slice_amendment {
                amend(&mut slice);
            }
            if let Some(service) = service_of(&slice) {
                slices.entry(service).or_default().push(Arc::new(slice));
            }
        }
        stored.slices = slices;
        stored.routes()
    }
}

/// Returns the grants that the stored Namespaces have, those that the stored routes lack, and their orders. Blocking.
pub(crate) fn survey(setup: &StoredSetup) -> (Lists, Missing, Vec<Order>) {
    let stored = Stored::new(setup);
    let allocations = Allocations {
        has_pool: stored.has_pool(),
        by_owner: BTreeMap::new(),
    };
    let network = Network {
        hosts: &[],
        allocations: &allocations,
        balancers: &[],
        listed: &Listed::new(),
        reports: &BTreeMap::new(),
    };
    let plan = stored.translator().plan(&stored, &network);
    (
        NamespaceGrants::read(&stored.namespaces()).lists,
        plan.missing,
        plan.orders,
    )
}

/// The objects in a replica's store. One that cannot be read counts as missing, as it does on the leader.
struct Stored<'a> {
    setup: &'a StoredSetup,
    layout: Layout,
    slices: BTreeMap<Key, Vec<Arc<EndpointSlice>>>,
}

impl<'a> Stored<'a> {
    fn new(setup: &'a StoredSetup) -> Self {
        Self {
            setup,
            layout: cluster::layout(&setup.api, &setup.pod_cidr),
            slices: BTreeMap::new(),
        }
    }
}

impl Stored<'_> {
    fn translator(&self) -> Translator {
        let mut translator = Translator::default();
        for kind in api::kinds() {
            for (key, json) in self.list(&storage_key::resource(kind.group(), kind.plural())) {
                if let Some(id) = std::str::from_utf8(&key).ok().and_then(Id::of_storage_key) {
                    translator.apply(&id, Some(&json));
                }
            }
        }
        translator.restore(|| host_records::parse(self.of_system(storage_key::CONFIG_MAPS)));
        translator
    }

    fn has_pool(&self) -> bool {
        let settings = self.config_map(&Key::new(SYSTEM, ADDRESS_SETTINGS));
        settings.is_some_and(|map| map.data.as_ref().is_some_and(|data| data.contains_key(POOL_KEY)))
    }

    fn routes(&self) -> StoredRoutes {
        let assigned = addresses::assignments(&self.of_system(storage_key::LEASES));
        let mut by_owner = BTreeMap::<String, Vec<IpAddr>>::new();
        for (address, assignment) in &assigned {
            by_owner.entry(assignment.owner.clone()).or_default().push(*address);
        }
        let allocations = Allocations {
            has_pool: self.has_pool(),
            by_owner: by_owner.into_iter().map(|(owner, own)| (owner, Ok(own))).collect(),
        };
        let balancers = self.all::<Service>(storage_key::SERVICES).filter(is_balancer);
        let mut listed = Listed::new();
        self.add_addresses::<Node>(&mut listed, storage_key::NODES, |node, _| inside::of_node(node));
        self.add_addresses::<Service>(&mut listed, storage_key::SERVICES, inside::of_service);
        self.add_addresses::<Pod>(&mut listed, storage_key::PODS, inside::of_pod);
        let network = Network {
            hosts: &self.setup.hosts,
            allocations: &allocations,
            balancers: &Vec::from_iter(balancers.map(Arc::new)),
            listed: &listed,
            reports: &BTreeMap::new(),
        };
        StoredRoutes {
            entries: self.translator().plan(self, &network).entries,
            virtual_ips: assigned.into_keys().collect(),
            has_applications: self.has_any(&storage_key::resource("caixa.engenho.io", "aplicacoes")),
        }
    }

    fn add_addresses<T: Kind>(&self, listed: &mut Listed, prefix: &str, of: fn(&T, &Layout) -> Vec<SocketAddr>) {
        let all = self.all::<T>(prefix);
        let all = all.map(|object| ((T::KIND, Key::of(&object)), of(&object, &self.layout)));
        listed.extend(all.filter(|(_, addresses)| !addresses.is_empty()));
    }

    /// Returns the storage key and the JSON of each object.
    fn list(&self, prefix: &str) -> impl Iterator<Item = (Bytes, Bytes)> + use<'_> {
        let storage = self.setup.api.storage();
        let found = storage.list(prefix).map(|read| read.kvs).unwrap_or_default();
        found
            .into_iter()
            .filter_map(|kv| Some((kv.key.clone(), storage.open(&kv).ok()?.bytes)))
    }

    fn has_any(&self, prefix: &str) -> bool {
        !self
            .setup
            .api
            .storage()
            .list(prefix)
            .is_ok_and(|read| read.kvs.is_empty())
    }

    fn all<T: Kind>(&self, prefix: &str) -> impl Iterator<Item = T> + use<'_, T> {
        self.list(prefix).filter_map(|(_, json)| T::from_json(&json).ok())
    }

    fn of_system<T: Kind>(&self, prefix: &str) -> Vec<Arc<T>> {
        self.all(&storage_key::in_namespace(prefix, SYSTEM))
            .map(Arc::new)
            .collect()
    }

    fn get<T: Kind>(&self, key: &Key) -> Option<Arc<T>> {
        let namespace = Some(&*key.namespace).filter(|namespace| !namespace.is_empty());
        let key = storage_key::object(T::GROUP, T::URL_PATH_SEGMENT, namespace, &key.name);
        let stored = self.setup.api.storage().get(&key).ok()??;
        T::from_json(&stored.bytes).ok().map(Arc::new)
    }
}

impl Cluster for Stored<'_> {
    fn namespace_labels(&self, namespace: &str) -> Value {
        let found = self.get::<Namespace>(&Key::new("", namespace));
        json!(found.and_then(|found| found.metadata.labels.clone()))
    }

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.all(storage_key::NAMESPACES).map(Arc::new).collect()
    }

    fn has_namespace(&self, name: &str) -> bool {
        let key = storage_key::cluster_scoped(storage_key::NAMESPACES, name);
        self.setup.api.storage().revision_of(&key).is_some()
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        self.get(key)
    }

    fn endpoint_slices(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        self.slices.get(service).cloned().unwrap_or_default()
    }

    fn certificate(&self, key: &Key) -> Result<Arc<Certificate>, String> {
        cluster::certificate(&*self.get(key).ok_or("the Secret does not exist")?)
    }

    fn ca_bundle(&self, key: &Key) -> Result<Arc<str>, String> {
        cluster::ca_bundle(&*self.get(key).ok_or("the ConfigMap does not exist")?)
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        self.get(key)
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        self.get(key)
    }

    fn has_network_policy(&self, namespace: &str) -> bool {
        self.has_any(&storage_key::in_namespace(storage_key::NETWORK_POLICIES, namespace))
    }

    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn is_hardened(&self) -> bool {
        self.setup.is_hardened
    }
}
