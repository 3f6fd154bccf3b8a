//! What the cluster has names for, kept up to date object by object. No input or output.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use hickory_server::proto::rr::Name;
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Names of a cluster. Each is found without a search, however many there are.
#[derive(Debug, Clone)]
pub struct Zone {
    /// The domain, fully qualified and in lower case.
    pub(crate) domain: Name,
    /// Of the name server itself.
    pub(crate) own: Vec<IpAddr>,
    /// Grows with each change.
    pub(crate) serial: u32,
    pub(crate) namespaces: HashSet<String>,
    pub(crate) services: HashMap<Key, Known>,
    /// Endpoints by the key of their EndpointSlice.
    pub(crate) slices: HashMap<Key, Slice>,
    /// The EndpointSlices of each Service.
    pub(crate) slices_of: HashMap<Key, BTreeSet<Key>>,
    /// Services by their cluster addresses.
    pub(crate) services_at: HashMap<IpAddr, BTreeSet<Key>>,
    /// Endpoints by their addresses: EndpointSlice and name, which is that of the service with a label in front.
    pub(crate) endpoints_at: HashMap<IpAddr, BTreeSet<(Key, String)>>,
    /// Which tables were read to the end.
    read: HashSet<Table>,
}

/// `NAME.NAMESPACE`, which is also how the names of services begin.
pub type Key = String;

/// The objects that names come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Table {
    /// Their names exist, even without records.
    Namespaces,
    /// Names and ports.
    Services,
    /// Addresses of headless services and single endpoints.
    EndpointSlices,
}

/// A Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    pub kind: Kind,
    pub ports: Vec<Port>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// With addresses of its own.
    Cluster(Vec<IpAddr>),
    /// Its endpoints answer for it.
    Headless,
    /// Stands for another name; `None` if that is none.
    External(#[serde(serialize_with = "write_name", deserialize_with = "read_name")] Option<Name>),
}

/// A port of a Service or an EndpointSlice, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Port {
    pub name: String,
    pub protocol: String,
    /// `None` if the object has no ports, or the EndpointSlice leaves this one open.
    pub number: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub service: Key,
    pub endpoints: Vec<Ready>,
    pub ports: Vec<Port>,
}

/// An endpoint that takes requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ready {
    pub address: IpAddr,
    /// The first label of its name.
    pub host: String,
}

/// All that a zone has learnt of the cluster.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Learnt {
    namespaces: HashSet<String>,
    services: HashMap<Key, Known>,
    slices: HashMap<Key, Slice>,
}

fn write_name<S: Serializer>(name: &Option<Name>, to: S) -> Result<S::Ok, S::Error> {
    name.as_ref().map(Name::to_ascii).serialize(to)
}

fn read_name<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Name>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.as_deref().and_then(external))
}

/// How an object is called here.
pub fn key(meta: &ObjectMeta) -> Key {
    let name = meta.name.as_deref().unwrap_or_default();
    match &meta.namespace {
        Some(namespace) => format!("{name}.{namespace}"),
        None => name.to_owned(),
    }
}

impl Zone {
    /// An empty cluster. `own` are the addresses of its name server, `serial` must be higher than that of the last zone.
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

    /// Whether each table was read to the end once: only then a name that isn't found does not exist.
    pub fn complete(&self) -> bool {
        self.read.len() == 3
    }

    /// What it knows, once that is all.
    pub(crate) fn learnt(&self) -> Option<Learnt> {
        self.complete().then(|| Learnt {
            namespaces: self.namespaces.clone(),
            services: self.services.clone(),
            slices: self.slices.clone(),
        })
    }

    /// Fills an empty zone with what an earlier one knew. It is as complete as one whose API is away.
    pub(crate) fn recall(&mut self, learnt: Learnt) {
        self.namespaces = learnt.namespaces;
        for (key, known) in learnt.services {
            self.put_service(key, known);
        }
        for (key, slice) in learnt.slices {
            self.put_slice(key, slice);
        }
        self.read
            .extend([Table::Namespaces, Table::Services, Table::EndpointSlices]);
    }

    /// A Namespace that is there.
    pub fn apply_namespace(&mut self, namespace: &Namespace) {
        self.serial = self.serial.wrapping_add(1);
        self.namespaces.insert(key(&namespace.metadata));
    }

    /// A Service that is new or has changed.
    pub fn apply_service(&mut self, service: &Service) {
        self.put_service(key(&service.metadata), known(service));
    }

    fn put_service(&mut self, key: Key, known: Known) {
        if self.services.get(&key) == Some(&known) {
            return;
        }
        self.remove(Table::Services, &key);
        if let Kind::Cluster(addresses) = &known.kind {
            for address in addresses {
                self.services_at.entry(*address).or_default().insert(key.clone());
            }
        }
        self.services.insert(key, known);
    }

    /// An EndpointSlice that is new or has changed.
    pub fn apply_slice(&mut self, slice: &EndpointSlice) {
        let key = key(&slice.metadata);
        match reduced(slice) {
            Some(reduced) => self.put_slice(key, reduced),
            None => self.remove(Table::EndpointSlices, &key),
        }
    }

    fn put_slice(&mut self, key: Key, reduced: Slice) {
        if self.slices.get(&key) == Some(&reduced) {
            return;
        }
        self.remove(Table::EndpointSlices, &key);
        for Ready { address, host } in &reduced.endpoints {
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

    /// An object that is gone. One that was never there is no error.
    pub fn remove(&mut self, table: Table, key: &str) {
        self.serial = self.serial.wrapping_add(1);
        match table {
            Table::Namespaces => {
                self.namespaces.remove(key);
            }
            Table::Services => {
                if let Some(Known {
                    kind: Kind::Cluster(addresses),
                    ..
                }) = self.services.remove(key)
                {
                    for address in addresses {
                        take(&mut self.services_at, &address, |keys| keys.remove(key));
                    }
                }
            }
            Table::EndpointSlices => {
                let Some(slice) = self.slices.remove(key) else { return };
                take(&mut self.slices_of, &slice.service, |slices| slices.remove(key));
                for Ready { address, .. } in slice.endpoints {
                    take(&mut self.endpoints_at, &address, |names| {
                        names.retain(|(slice, _)| slice != key)
                    });
                }
            }
        }
    }

    /// Only `keys` are left of a table that was read to the end.
    pub fn keep(&mut self, table: Table, keys: &HashSet<Key>) {
        self.read.insert(table);
        let there: Vec<Key> = match table {
            Table::Namespaces => self.namespaces.iter().cloned().collect(),
            Table::Services => self.services.keys().cloned().collect(),
            Table::EndpointSlices => self.slices.keys().cloned().collect(),
        };
        for gone in there.iter().filter(|key| !keys.contains(*key)) {
            self.remove(table, gone);
        }
    }
}

/// Changes a set, and forgets it when it is empty.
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

fn known(service: &Service) -> Known {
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
    Known {
        kind,
        ports: at_least_one(ports),
    }
}

/// An address is no name that an alias could lead to.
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

/// What has no ports has addresses all the same.
fn at_least_one(mut ports: Vec<Port>) -> Vec<Port> {
    if ports.is_empty() {
        ports.push(port(None, None, None));
    }
    ports
}

/// `None` if the slice belongs to no Service.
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
            .filter(|endpoint| ready(endpoint))
            .flat_map(addresses)
            .collect(),
        ports: at_least_one(ports),
    })
}

/// Those of a Service that publishes addresses before they are ready say that they are.
fn ready(endpoint: &Endpoint) -> bool {
    endpoint
        .conditions
        .as_ref()
        .and_then(|conditions| conditions.ready)
        .unwrap_or(true)
}

fn addresses(endpoint: &Endpoint) -> impl Iterator<Item = Ready> {
    let host = endpoint
        .hostname
        .as_deref()
        .filter(|host| !host.is_empty())
        .map(str::to_ascii_lowercase);
    endpoint.addresses.iter().filter_map(move |text| {
        let address: IpAddr = text.parse().ok()?;
        Some(Ready {
            address,
            host: host.clone().unwrap_or_else(|| dashed(address)),
        })
    })
}

/// The name of an endpoint that has none: its address as a label.
pub(crate) fn dashed(address: IpAddr) -> String {
    let mut label = address.to_string().replace(['.', ':'], "-");
    if label.ends_with('-') {
        label.push('0');
    }
    label
}
