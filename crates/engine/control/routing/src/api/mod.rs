//! The objects of Gateway API and Ingress, with the fields that are read. Missing fields get their defaults, so any
//! version of the CRDs works.

pub(crate) mod gateway;
pub(crate) mod route;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::Key;
use k8s_openapi::api::networking::v1::{IngressClassSpec, IngressSpec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::gateway::{BackendTlsPolicy, Gateway, GatewayClass, ListenerSet, ReferenceGrant};
use self::route::Route;
use crate::guards;

pub(crate) const GROUP: &str = "gateway.networking.k8s.io";
/// Prefixes of the annotations that are kept, besides those for proxies and those that restrict access.
const ANNOTATIONS: [&str; 3] = ["engenho.io/", "kubernetes.io/ingress.", "ingressclass."];

/// A kind that the planner reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    GatewayClass,
    Gateway,
    ListenerSet,
    ReferenceGrant,
    BackendTlsPolicy,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    UdpRoute,
    Ingress,
    IngressClass,
}

const KINDS: [(Kind, &str, &str); 12] = [
    (Kind::GatewayClass, "GatewayClass", "gatewayclasses"),
    (Kind::Gateway, "Gateway", "gateways"),
    (Kind::ListenerSet, "ListenerSet", "listenersets"),
    (Kind::ReferenceGrant, "ReferenceGrant", "referencegrants"),
    (Kind::BackendTlsPolicy, "BackendTLSPolicy", "backendtlspolicies"),
    (Kind::HttpRoute, "HTTPRoute", "httproutes"),
    (Kind::GrpcRoute, "GRPCRoute", "grpcroutes"),
    (Kind::TlsRoute, "TLSRoute", "tlsroutes"),
    (Kind::TcpRoute, "TCPRoute", "tcproutes"),
    (Kind::UdpRoute, "UDPRoute", "udproutes"),
    (Kind::Ingress, "Ingress", "ingresses"),
    (Kind::IngressClass, "IngressClass", "ingressclasses"),
];

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        KINDS[self as usize].1
    }

    pub(crate) fn plural(self) -> &'static str {
        KINDS[self as usize].2
    }

    pub(crate) fn group(self) -> &'static str {
        match self {
            Self::Ingress | Self::IngressClass => "networking.k8s.io",
            _ => GROUP,
        }
    }
}

/// Returns all kinds that the planner reads.
pub(crate) fn kinds() -> impl Iterator<Item = Kind> {
    KINDS.into_iter().map(|(kind, ..)| kind)
}

/// Returns the kinds of Gateway API.
pub(crate) fn gateway_kinds() -> impl Iterator<Item = Kind> {
    kinds().filter(|kind| kind.group() == GROUP)
}

/// Identifies an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    pub kind: Kind,
    pub key: Key,
}

impl Id {
    pub(crate) fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        let key = Key::new(namespace, name);
        Self { kind, key }
    }

    /// Parses a storage key.
    pub(crate) fn of_storage_key(key: &str) -> Option<Self> {
        let key = storage_key::parse(key)?;
        let (kind, ..) = KINDS
            .into_iter()
            .find(|(kind, _, name)| *name == key.plural && kind.group() == key.group)?;
        Some(Self::new(kind, key.namespace.unwrap_or_default(), key.name))
    }

    pub(crate) fn storage_key(&self) -> String {
        storage_key::resource(self.kind.group(), self.kind.plural()) + &self.key.to_string()
    }
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.kind.name(), self.key)
    }
}

/// An object without its status.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Object<T> {
    pub id: Id,
    pub uid: Arc<str>,
    pub generation: i64,
    /// Creation time in Unix seconds.
    pub created: i64,
    pub annotations: BTreeMap<String, String>,
    pub spec: T,
}

impl<T> Object<T> {
    pub(crate) fn namespace(&self) -> &str {
        &self.id.key.namespace
    }

    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.get(key).map(String::as_str)
    }

    /// Orders objects for conflicts: the oldest wins, then the first by name.
    pub(crate) fn age(&self) -> (i64, Key) {
        (self.created, self.id.key.clone())
    }
}

#[derive(Deserialize)]
struct Stored<T> {
    spec: Option<T>,
}

/// A reference to another object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Reference {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

impl Reference {
    /// Returns whether it names this kind of the core group, which is also the default.
    pub(crate) fn is_core(&self, kind: &str) -> bool {
        self.group.as_deref().unwrap_or_default().is_empty() && self.kind.as_deref().is_none_or(|own| own == kind)
    }

    /// Returns the key of the target. `namespace` is that of the object with the reference.
    pub(crate) fn key(&self, namespace: &str) -> Key {
        Key::new(self.namespace.as_deref().unwrap_or(namespace), &self.name)
    }

    /// Returns the Gateway or ListenerSet that a parent reference names.
    pub(crate) fn parent(&self, namespace: &str) -> Option<Id> {
        let kind = match (self.group.as_deref().unwrap_or(GROUP), self.kind.as_deref()) {
            (GROUP, None | Some("Gateway")) => Kind::Gateway,
            (GROUP, Some("ListenerSet")) => Kind::ListenerSet,
            _ => return None,
        };
        let key = self.key(namespace);
        Some(Id { kind, key })
    }
}

pub(crate) type Table<T> = BTreeMap<Id, Arc<Object<T>>>;

/// All objects of the cluster that the planner reads.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    pub classes: Table<GatewayClass>,
    pub gateways: Table<Gateway>,
    pub listener_sets: Table<ListenerSet>,
    pub grants: Table<ReferenceGrant>,
    pub policies: Table<BackendTlsPolicy>,
    pub routes: Table<Route>,
    pub ingresses: Table<IngressSpec>,
    pub ingress_classes: Table<IngressClassSpec>,
}

impl Objects {
    /// Returns the namespaces of the objects that are charged to one.
    pub(crate) fn namespaces(&self) -> BTreeSet<&str> {
        let ids = self
            .gateways
            .keys()
            .chain(self.listener_sets.keys())
            .chain(self.policies.keys());
        let mut namespaces = BTreeSet::new();
        namespaces.extend(
            ids.chain(self.routes.keys())
                .chain(self.ingresses.keys())
                .map(|id| &*id.key.namespace),
        );
        namespaces
    }

    /// Stores or removes an object. Returns false if nothing changed that is read, as after a status update.
    pub(crate) fn apply(&mut self, id: &Id, json: Option<&[u8]>) -> bool {
        match id.kind {
            Kind::GatewayClass => store(&mut self.classes, id, json),
            Kind::Gateway => store(&mut self.gateways, id, json),
            Kind::ListenerSet => store(&mut self.listener_sets, id, json),
            Kind::ReferenceGrant => store(&mut self.grants, id, json),
            Kind::BackendTlsPolicy => store(&mut self.policies, id, json),
            Kind::Ingress => store(&mut self.ingresses, id, json),
            Kind::IngressClass => store(&mut self.ingress_classes, id, json),
            Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::UdpRoute => {
                store(&mut self.routes, id, json)
            }
        }
    }
}

fn store<T: DeserializeOwned + Default + Clone + PartialEq>(
    table: &mut Table<T>,
    id: &Id,
    json: Option<&[u8]>,
) -> bool {
    let decode = |json| {
        serde_json::from_slice::<Stored<T>>(json)
            .and_then(|stored| Ok((engenho_client::typed::metadata(json)?, stored.spec)))
    };
    let (metadata, spec) = match json.map(decode) {
        None => return table.remove(id).is_some(),
        Some(Ok(stored)) => stored,
        Some(Err(error)) => {
            tracing::warn!(object = %id, %error, "failed to decode an object; keeping its last known state");
            return false;
        }
    };
    let mut annotations = metadata.annotations.unwrap_or_default();
    annotations.retain(|key, value| {
        ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix))
            || guards::is_of_controller(key)
            || guards::restricts_access(key, value)
    });
    let object = Object {
        id: id.clone(),
        uid: metadata.uid.unwrap_or_default().into(),
        generation: metadata.generation.unwrap_or(0),
        created: metadata.creation_timestamp.map_or(0, |time| time.0.as_second()),
        annotations,
        spec: spec.unwrap_or_default(),
    };
    let differs = table.get(id).is_none_or(|known| **known != object);
    if differs {
        // A clone has no spare capacity in its lists.
        table.insert(id.clone(), Arc::new(object.clone()));
    }
    differs
}
