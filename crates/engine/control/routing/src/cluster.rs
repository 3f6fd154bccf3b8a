//! The planner's view of built-in objects. It records what was read, so that only changes of those cause a new plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{Cache, ControllerContext, Key, Kind};
use engenho_gateway_config::KeyPair;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde_json::{Value, json};
use x509_parser::extensions::GeneralName;

use crate::endpoint_slices::slices_of;
use crate::translate::{Certificate, Cluster, Layout};

/// Largest certificate chain or CA bundle.
const PEM_BYTES_MAX: usize = 512 * 1024;

/// The result of a check for each object, with its resourceVersion.
type Checked<T> = Mutex<BTreeMap<Key, (Option<String>, Result<T, String>)>>;

pub(crate) struct CachedCluster {
    cache: Arc<Cache>,
    /// The kind and key of each object that was read. EndpointSlices are listed under their Service's key.
    reads: Mutex<BTreeSet<(&'static str, Key)>>,
    /// Checking an RSA key or a large bundle takes milliseconds.
    certificates: Checked<Arc<Certificate>>,
    bundles: Checked<Arc<str>>,
    /// The names of all NetworkPolicies.
    policies: Mutex<BTreeSet<Key>>,
    layout: Layout,
    is_hardened: bool,
}

/// Returns the key of a stored object if it is a NetworkPolicy.
pub(crate) fn policy_key(storage_key: &str) -> Option<Key> {
    let (namespace, name) = storage_key
        .strip_prefix(storage_key::NETWORK_POLICIES)?
        .split_once('/')?;
    Some(Key::new(namespace, name))
}

/// Returns the cluster's domain and CIDRs.
pub(crate) fn layout(api: &ApiServer, pod_cidr: &str) -> Layout {
    let ranges = pod_cidr.split(',').chain(api.options().service_cidr.split(','));
    Layout {
        domain: api.options().cluster_domain.clone(),
        ranges: ranges.map(|range| range.trim().to_owned()).collect(),
    }
}

impl CachedCluster {
    pub(crate) fn new(context: &ControllerContext, is_hardened: bool) -> Self {
        Self {
            cache: Arc::clone(&context.cache),
            policies: Mutex::default(),
            layout: layout(ApiServer::of(&context.deps.api), &context.deps.pod_cidr),
            is_hardened,
            reads: Mutex::default(),
            certificates: Mutex::default(),
            bundles: Mutex::default(),
        }
    }

    pub(crate) fn was_read<T: Kind>(&self, key: &Key) -> bool {
        self.reads.lock().contains(&(T::KIND, key.clone()))
    }

    /// Records the change of a NetworkPolicy. Returns whether that can change the plan.
    pub(crate) fn note_policy(&self, key: &Key, exists: bool) -> bool {
        let is_changed = match exists {
            true => self.policies.lock().insert(key.clone()),
            false => self.policies.lock().remove(key),
        };
        is_changed
            && self
                .reads
                .lock()
                .contains(&(storage_key::NETWORK_POLICIES, Key::new(&key.namespace, "")))
    }

    /// Starts a new record of reads. Call it before a plan that uses no earlier results.
    pub(crate) fn forget_reads(&self) {
        let reads = std::mem::take(&mut *self.reads.lock());
        self.certificates
            .lock()
            .retain(|key, _| reads.contains(&("Secret", key.clone())));
        self.bundles
            .lock()
            .retain(|key, _| reads.contains(&("ConfigMap", key.clone())));
    }

    /// Returns the result of `check` for an object, which runs once for each version.
    fn checked<K: Kind, T: Clone>(
        &self,
        known: &Checked<T>,
        key: &Key,
        check: fn(&K) -> Result<T, String>,
    ) -> Result<T, String> {
        let object = self
            .get::<K>(key)
            .ok_or_else(|| format!("the {} {key} does not exist", K::KIND))?;
        let (version, mut known) = (&object.metadata().resource_version, known.lock());
        if known.get(key).is_none_or(|(checked, _)| checked != version) {
            let result = check(&object).map_err(|why| format!("the {} {key} {why}", K::KIND));
            known.insert(key.clone(), (version.clone(), result));
        }
        known[key].1.clone()
    }

    /// Records the read first, so that a concurrent change is either seen or reported.
    fn get<T: Kind>(&self, key: &Key) -> Option<Arc<T>> {
        self.reads.lock().insert((T::KIND, key.clone()));
        self.cache.get(key)
    }
}

impl Cluster for CachedCluster {
    fn namespace_labels(&self, namespace: &str) -> Value {
        json!(
            self.get::<Namespace>(&Key::new("", namespace))
                .and_then(|found| found.metadata.labels.clone())
        )
    }

    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        self.cache.all()
    }

    fn has_namespace(&self, name: &str) -> bool {
        self.cache.get::<Namespace>(&Key::new("", name)).is_some()
    }

    fn service(&self, key: &Key) -> Option<Arc<Service>> {
        self.get(key)
    }

    fn endpoint_slices(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        self.reads.lock().insert(("EndpointSlice", service.clone()));
        slices_of(&self.cache, service)
    }

    fn certificate(&self, key: &Key) -> Result<Arc<Certificate>, String> {
        self.checked(&self.certificates, key, certificate)
    }

    fn ca_bundle(&self, key: &Key) -> Result<Arc<str>, String> {
        self.checked(&self.bundles, key, ca_bundle)
    }

    fn secret(&self, key: &Key) -> Option<Arc<Secret>> {
        self.get(key)
    }

    fn config_map(&self, key: &Key) -> Option<Arc<ConfigMap>> {
        self.get(key)
    }

    fn has_network_policy(&self, namespace: &str) -> bool {
        let first = Key::new(namespace, "");
        self.reads.lock().insert((storage_key::NETWORK_POLICIES, first.clone()));
        let policies = self.policies.lock();
        policies
            .range(first..)
            .next()
            .is_some_and(|key| *key.namespace == *namespace)
    }

    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn is_hardened(&self) -> bool {
        self.is_hardened
    }
}

pub(crate) fn ca_bundle(config_map: &ConfigMap) -> Result<Arc<str>, String> {
    let pem = config_map
        .data
        .as_ref()
        .and_then(|data| data.get("ca.crt"))
        .and_then(|pem| text(pem.as_bytes()));
    let is_usable = |pem: &String| {
        let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
        rustls::RootCertStore::empty().add_parsable_certificates(certificates).0 > 0
    };
    Ok(pem.filter(is_usable).ok_or("has no PEM certificate in ca.crt")?.into())
}

pub(crate) fn certificate(secret: &Secret) -> Result<Arc<Certificate>, String> {
    let pair = key_pair(secret)?;
    let leaf = CertificateDer::from_pem_slice(pair.chain_pem.as_bytes()).ok();
    let parsed = leaf
        .as_ref()
        .and_then(|leaf| x509_parser::parse_x509_certificate(leaf).ok());
    let extension = parsed
        .as_ref()
        .and_then(|(_, parsed)| parsed.subject_alternative_name().ok()?);
    let names = extension
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        });
    Ok(Arc::new(Certificate::new(pair, names)))
}

/// Decodes PEM text. Returns `None` if it is too large.
fn text(bytes: &[u8]) -> Option<String> {
    (bytes.len() <= PEM_BYTES_MAX).then(|| foundation::text::decode_lossy(bytes).into_owned())
}

fn key_pair(secret: &Secret) -> Result<KeyPair, String> {
    let field = |name: &str| {
        secret
            .data
            .as_ref()
            .and_then(|data| text(&data.get(name)?.0))
            .unwrap_or_default()
    };
    let (chain_pem, key_pem) = (field("tls.crt"), field("tls.key"));
    let chain = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain = chain
        .ok()
        .filter(|chain| !chain.is_empty())
        .ok_or("has no PEM certificate in tls.crt")?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| "has no unencrypted PEM key in tls.key")?;
    match CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider()) {
        Ok(_) => Ok(KeyPair { chain_pem, key_pem }),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err("has a key that does not match its first certificate".to_owned())
        }
        Err(error) => Err(format!("is unusable: {error}")),
    }
}
