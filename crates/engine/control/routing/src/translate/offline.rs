//! The translator without a cluster, for tests and fuzz targets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::pod_grants::{RECORDED, STATE};
use engenho_apimachinery::storage_key;
use engenho_controller_runtime::Key;
use engenho_gateway_config::{Entries, KeyPair};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Certificate, Cluster, Layout, Network, Plan, Translator};
use crate::addresses::plan::Allocations;
use crate::api::{Id, Kind};
use crate::host::Host;
use crate::names::{CLASS, CONTROLLER, SYSTEM};

/// A cluster in which names say what the objects are.
///
/// The Service `web-N` has 16 ports and N endpoints. The Secret `tls-NAME` has a certificate for NAME, in which `_` stands
/// for `*`. The ConfigMap `ca-N` has N bytes of CAs. The namespace `closed` has a NetworkPolicy.
#[derive(Default)]
pub(crate) struct Named {
    bundles: Mutex<BTreeMap<usize, Arc<str>>>,
    /// Further objects.
    pub services: BTreeMap<Key, Arc<Service>>,
    pub secrets: BTreeMap<Key, Arc<Secret>>,
    pub config_maps: BTreeMap<Key, Arc<ConfigMap>>,
    /// The annotations of Namespaces.
    pub annotations: BTreeMap<String, BTreeMap<String, String>>,
    pub deleted_namespaces: BTreeSet<String>,
    /// True until the grants of an upgrade are recorded.
    pub awaits_grants: bool,
    pub is_hardened: bool,
}

fn number(key: &Key, prefix: &str) -> Option<usize> {
    key.name
        .strip_prefix(prefix)?
        .parse()
        .ok()
        .filter(|number| *number <= 512 * 1024)
}

impl Cluster for Named {
    fn namespace_labels(&self, namespace: &str) -> Value {
        json!({"name": namespace})
    }

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        let mut annotations = self.annotations.clone();
        if !self.awaits_grants {
            let system = annotations.entry(SYSTEM.to_owned()).or_default();
            system.insert(STATE.to_owned(), RECORDED.to_owned());
        }
        let namespace = |(name, annotations)| {
            let mut namespace = Namespace::default();
            namespace.metadata.name = Some(name);
            namespace.metadata.annotations = Some(annotations);
            Arc::new(namespace)
        };
        annotations.into_iter().map(namespace).collect()
    }

    fn has_namespace(&self, name: &str) -> bool {
        !self.deleted_namespaces.contains(name)
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        static SERVICE: std::sync::LazyLock<Arc<Service>> = std::sync::LazyLock::new(|| {
            let ports = (80..96).map(|port| json!({"name": format!("p{port}"), "port": port}));
            let service = json!({"metadata": {}, "spec": {"ports": Value::from_iter(ports)}});
            Arc::new(serde_json::from_value(service).unwrap_or_default())
        });
        number(key, "web-")
            .map(|_| Arc::clone(&SERVICE))
            .or_else(|| self.services.get(key).cloned())
    }

    fn endpoint_slices(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let hundred = Arc::new(EndpointSlice {
            endpoints: Some(vec![Endpoint::default(); 100]),
            ..EndpointSlice::default()
        });
        vec![hundred; number(service, "web-").unwrap_or(0) / 100]
    }

    fn certificate(&self, secret: &Key) -> Result<Arc<Certificate>, String> {
        let name = secret
            .name
            .strip_prefix("tls-")
            .ok_or("no such Secret")?
            .replace('_', "*");
        Ok(Arc::new(Certificate::new(
            KeyPair::default(),
            [name.as_str()].into_iter(),
        )))
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        self.secrets.get(key).cloned()
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        self.config_maps.get(key).cloned()
    }

    fn has_network_policy(&self, namespace: &str) -> bool {
        namespace == "closed"
    }

    fn layout(&self) -> &Layout {
        static LAYOUT: std::sync::LazyLock<Layout> = std::sync::LazyLock::new(|| Layout {
            domain: "cluster.local".to_owned(),
            ranges: vec!["10.244.0.0/16".to_owned()],
        });
        &LAYOUT
    }

    fn is_hardened(&self) -> bool {
        self.is_hardened
    }

    fn ca_bundle(&self, config_map: &Key) -> Result<Arc<str>, String> {
        let bytes = number(config_map, "ca-").ok_or("no such ConfigMap")?;
        Ok(Arc::clone(
            self.bundles
                .lock()
                .entry(bytes)
                .or_insert_with(|| "a".repeat(bytes).into()),
        ))
    }
}

/// A translator with the classes `engenho`, and one member.
pub struct Offline {
    pub(crate) translator: Translator,
    pub(crate) cluster: Named,
}

impl Default for Offline {
    fn default() -> Self {
        let mut translator = Translator::default();
        let class =
            json!({"metadata": {}, "spec": {"controller": CONTROLLER, "controllerName": CONTROLLER}}).to_string();
        for kind in [Kind::GatewayClass, Kind::IngressClass] {
            translator.apply(&Id::new(kind, "", CLASS), Some(class.as_bytes()));
        }
        Self {
            translator,
            cluster: Named::default(),
        }
    }
}

impl Offline {
    /// Stores or removes the object with a key such as `networking.k8s.io/ingresses/NAMESPACE/NAME`.
    pub fn apply(&mut self, key: &str, json: Option<&[u8]>) {
        if let Some(id) = Id::of_storage_key(&storage_key::below_root(key)) {
            self.translator.apply(&id, json);
        }
    }

    pub(crate) fn plan(&mut self) -> Plan {
        let hosts = [Host {
            addresses: vec![[192, 0, 2, 1].into()],
            serves_gateways: true,
            ..Host::default()
        }];
        let network = Network {
            hosts: &hosts,
            allocations: &Allocations::default(),
            balancers: &[],
            listed: &BTreeMap::new(),
            reports: &BTreeMap::new(),
        };
        self.translator.plan(&self.cluster, &network)
    }

    /// Returns the configuration for the members.
    pub fn entries(&mut self) -> Entries {
        self.plan().entries
    }
}
