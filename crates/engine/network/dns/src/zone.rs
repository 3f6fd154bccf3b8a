//! The cluster's DNS zone: indexes of Services and EndpointSlices, updated incrementally. Pure.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use hickory_server::proto::rr::Name;
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The DNS zone of a cluster. Lookups use hash indexes, so their cost does not depend on the zone's size.
#[derive(Debug, Clone)]
pub struct Zone {
    /// The cluster domain, fully qualified and in lower case.
    pub(crate) domain: Name,
    /// Addresses of the DNS server itself.
    pub(crate) own: Vec<IpAddr>,
    /// SOA serial, incremented at each change.
    pub(crate) serial: u32,
    pub(crate) namespaces: HashSet<String>,
    pub(crate) services: HashMap<Key, ServiceInfo>,
    /// Endpoints by the key of their EndpointSlice.
    pub(crate) slices: HashMap<Key, Slice>,
    /// The EndpointSlices of each Service.
    pub(crate) slices_of: HashMap<Key, BTreeSet<Key>>,
    /// Services by cluster IP.
    pub(crate) services_at: HashMap<IpAddr, BTreeSet<Key>>,
    /// Endpoints by IP, for PTR records: the EndpointSlice's key and the name `HOST.SERVICE.NAMESPACE`.
    pub(crate) endpoints_at: HashMap<IpAddr, BTreeSet<(Key, String)>>,
    /// Resources whose initial list has completed.
    read: HashSet<ResourceKind>,
}

/// `NAME.NAMESPACE`, which is also the prefix of a Service's DNS name.
pub type Key = String;

/// A kind of API object from which records are derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ResourceKind {
    /// A namespace's DNS name exists even without records.
    Namespaces,
    /// Source of Service names and ports.
    Services,
    /// Source of the addresses of headless Services and individual endpoints.
    EndpointSlices,
}

/// The fields of a Service that DNS uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceInfo {
    pub kind: Kind,
    pub ports: Vec<Port>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A Service with cluster IPs.
    Cluster(Vec<IpAddr>),
    /// A headless Service, which resolves to its endpoints.
    Headless,
    /// An ExternalName Service. `None` if the target is not a valid DNS name.
    External(#[serde(serialize_with = "write_name", deserialize_with = "read_name")] Option<Name>),
}

/// A port of a Service or an EndpointSlice, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Port {
    pub name: String,
    pub protocol: String,
    /// `None` if the object has no ports, or the EndpointSlice leaves the number unset.
    pub number: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub service: Key,
    pub endpoints: Vec<ReadyEndpoint>,
    pub ports: Vec<Port>,
}

/// A ready endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadyEndpoint {
    pub address: IpAddr,
    /// First label of the endpoint's DNS name.
    pub host: String,
}

/// The serialisable content of a zone.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ZoneSnapshot {
    namespaces: HashSet<String>,
    services: HashMap<Key, ServiceInfo>,
    slices: HashMap<Key, Slice>,
}

fn write_name<S: Serializer>(name: &Option<Name>, to: S) -> Result<S::Ok, S::Error> {
    name.as_ref().map(Name::to_ascii).serialize(to)
}

fn read_name<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Name>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.as_deref().and_then(external))
}

/// Returns an object's key in the zone.
pub fn key(meta: &ObjectMeta) -> Key {
    let name = meta.name.as_deref().unwrap_or_default();
    match &meta.namespace {
        Some(namespace) => format!("{name}.{namespace}"),
        None => name.to_owned(),
    }
}

impl Zone {
    /// Creates an empty zone. `own` holds the DNS server's addresses. `serial` must exceed that of the previous zone.
    pub fn new(domain: Name, own: Vec<IpAddr>, serial: u32) -> Self {
        let mut domain = domain.to_lowercase();
        domain.set_fqdn(true);
        Self {
            domain,
            own,
            serial,
            namespaces: HashSet::new(),
            services: HashMap::new(),
            slices: HashMap::new(),
            slices_of: HashMap::new(),
            services_at: HashMap::new(),
            endpoints_at: HashMap::new(),
            read: HashSet::new(),
        }
    }

    /// Returns whether every resource has been listed once. Only then does a failed lookup mean NXDOMAIN.
    pub fn complete(&self) -> bool {
        self.read.len() == 3
    }

    /// Returns a snapshot, or `None` before the zone has synced.
    pub(crate) fn snapshot(&self) -> Option<ZoneSnapshot> {
        self.complete().then(|| ZoneSnapshot {
            namespaces: self.namespaces.clone(),
            services: self.services.clone(),
            slices: self.slices.clone(),
        })
    }

    /// Fills an empty zone from a snapshot. The zone then counts as synced, like one whose API server is unavailable.
    pub(crate) fn restore(&mut self, snapshot: ZoneSnapshot) {
        self.namespaces = snapshot.namespaces;
        for (key, known) in snapshot.services {
            self.put_service(key, known);
        }
        for (key, slice) in snapshot.slices {
            self.put_slice(key, slice);
        }
        self.read.extend([
            ResourceKind::Namespaces,
            ResourceKind::Services,
            ResourceKind::EndpointSlices,
        ]);
    }

    /// Adds a Namespace.
    pub fn apply_namespace(&mut self, namespace: &Namespace) {
        self.serial = self.serial.wrapping_add(1);
        self.namespaces.insert(key(&namespace.metadata));
    }

    /// Adds or updates a Service.
    pub fn apply_service(&mut self, service: &Service) {
        self.put_service(key(&service.metadata), known(service));
    }

    fn put_service(&mut self, key: Key, known: ServiceInfo) {
        if self.services.get(&key) == Some(&known) {
            return;
        }
        self.remove(ResourceKind::Services, &key);
        if let Kind::Cluster(addresses) = &known.kind {
            for address in addresses {
                self.services_at.entry(*address).or_default().insert(key.clone());
            }
        }
        self.services.insert(key, known);
    }

    /// Adds or updates an EndpointSlice.
    pub fn apply_slice(&mut self, slice: &EndpointSlice) {
        let key = key(&slice.metadata);
        match reduced(slice) {
            Some(reduced) => self.put_slice(key, reduced),
            None => self.remove(ResourceKind::EndpointSlices, &key),
        }
    }

    fn put_slice(&mut self, key: Key, reduced: Slice) {
        if self.slices.get(&key) == Some(&reduced) {
            return;
        }
        self.remove(ResourceKind::EndpointSlices, &key);
        for ReadyEndpoint { address, host } in &reduced.endpoints {
            let name = format!("{host}.{}", reduced.service);
            self.endpoints_at
                .entry(*address)
                .or_default()
                .insert((key.clone(), name));
        }
        self.slices_of
            .entry(reduced.service.clone())
            .or_default()
            .insert(key.clone());
        self.slices.insert(key, reduced);
    }

    /// Removes an object. An unknown key is ignored.
    pub fn remove(&mut self, table: ResourceKind, key: &str) {
        self.serial = self.serial.wrapping_add(1);
        match table {
            ResourceKind::Namespaces => {
                self.namespaces.remove(key);
            }
            ResourceKind::Services => {
                if let Some(ServiceInfo {
                    kind: Kind::Cluster(addresses),
                    ..
                }) = self.services.remove(key)
                {
                    for address in addresses {
                        take(&mut self.services_at, &address, |keys| keys.remove(key));
                    }
                }
            }
            ResourceKind::EndpointSlices => {
                let Some(slice) = self.slices.remove(key) else { return };
                take(&mut self.slices_of, &slice.service, |slices| slices.remove(key));
                for ReadyEndpoint { address, host } in slice.endpoints {
                    let entry = (key.to_owned(), format!("{host}.{}", slice.service));
                    take(&mut self.endpoints_at, &address, |names| names.remove(&entry));
                }
            }
        }
    }

    /// Completes a list: removes the objects that are not in `keys`, and marks the resource as synced.
    pub fn keep(&mut self, table: ResourceKind, keys: &HashSet<Key>) {
        self.read.insert(table);
        let there: Vec<Key> = match table {
            ResourceKind::Namespaces => self.namespaces.iter().cloned().collect(),
            ResourceKind::Services => self.services.keys().cloned().collect(),
            ResourceKind::EndpointSlices => self.slices.keys().cloned().collect(),
        };
        for gone in there.iter().filter(|key| !keys.contains(*key)) {
            self.remove(table, gone);
        }
    }
}

/// Modifies a set in an index, and removes the entry if the set becomes empty.
fn take<K: std::hash::Hash + Eq, T, R>(
    sets: &mut HashMap<K, BTreeSet<T>>,
    key: &K,
    change: impl FnOnce(&mut BTreeSet<T>) -> R,
) {
    if let Some(set) = sets.get_mut(key) {
        change(set);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}

fn known(service: &Service) -> ServiceInfo {
    let spec = service.spec.clone().unwrap_or_default();
    let addresses = match spec.cluster_ips {
        Some(addresses) if !addresses.is_empty() => addresses,
        _ => spec.cluster_ip.into_iter().collect(),
    };
    let kind = if spec.type_.as_deref() == Some("ExternalName") {
        Kind::External(spec.external_name.as_deref().and_then(external))
    } else if addresses.first().is_some_and(|address| address == "None") {
        Kind::Headless
    } else {
        Kind::Cluster(addresses.iter().filter_map(|address| address.parse().ok()).collect())
    };
    let ports = spec.ports.unwrap_or_default().into_iter();
    let ports = ports
        .map(|port| self::port(port.name, port.protocol, Some(port.port)))
        .collect();
    ServiceInfo {
        kind,
        ports: at_least_one(ports),
    }
}

/// Parses an `externalName`. An IP address is not a valid CNAME target.
fn external(name: &str) -> Option<Name> {
    let mut name = Name::from_ascii(name)
        .ok()
        .filter(|_| name.parse::<IpAddr>().is_err())?;
    name.set_fqdn(true);
    (!name.is_root()).then_some(name)
}

fn port(name: Option<String>, protocol: Option<String>, number: Option<i32>) -> Port {
    Port {
        name: name.unwrap_or_default().to_ascii_lowercase(),
        protocol: protocol.map_or_else(|| "tcp".into(), |protocol| protocol.to_ascii_lowercase()),
        number: number.and_then(|number| u16::try_from(number).ok()),
    }
}

/// Adds a placeholder port, because an object without ports still has address records.
fn at_least_one(mut ports: Vec<Port>) -> Vec<Port> {
    if ports.is_empty() {
        ports.push(port(None, None, None));
    }
    ports
}

/// Extracts the fields that DNS uses. Returns `None` if the slice belongs to no Service.
fn reduced(slice: &EndpointSlice) -> Option<Slice> {
    let labels = slice.metadata.labels.as_ref()?;
    let service = labels
        .get("kubernetes.io/service-name")
        .filter(|name| !name.is_empty())?;
    let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
    let ports = slice.ports.iter().flatten();
    let ports = ports
        .map(|port| self::port(port.name.clone(), port.protocol.clone(), port.port))
        .collect();
    Some(Slice {
        service: format!("{service}.{namespace}"),
        endpoints: slice
            .endpoints
            .iter()
            .flatten()
            .filter(|endpoint| ready(endpoint))
            .flat_map(addresses)
            .collect(),
        ports: at_least_one(ports),
    })
}

/// Returns whether an endpoint is ready. With `publishNotReadyAddresses` the controller marks all endpoints ready.
fn ready(endpoint: &Endpoint) -> bool {
    endpoint
        .conditions
        .as_ref()
        .and_then(|conditions| conditions.ready)
        .unwrap_or(true)
}

fn addresses(endpoint: &Endpoint) -> impl Iterator<Item = ReadyEndpoint> {
    let host = endpoint
        .hostname
        .as_deref()
        .filter(|host| !host.is_empty())
        .map(str::to_ascii_lowercase);
    endpoint.addresses.iter().filter_map(move |text| {
        let address: IpAddr = text.parse().ok()?;
        Some(ReadyEndpoint {
            address,
            host: host.clone().unwrap_or_else(|| dashed(address)),
        })
    })
}

/// Formats an IP as a DNS label, for an endpoint without a hostname.
pub(crate) fn dashed(address: IpAddr) -> String {
    let mut label = address.to_string().replace(['.', ':'], "-");
    if label.ends_with('-') {
        label.push('0');
    }
    label
}
