//! What both writers of EndpointSlices share: what identifies endpoints and ports, and the writes.

use engenho_controller_runtime::{ControlError, Delete, Key, Objects};
use futures_util::future::join_all;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

/// Names the Service that a slice belongs to.
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Names who writes a slice.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Marks what belongs to a Service without a cluster IP.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";
/// Writes that are under way at once.
const WRITES_AT_ONCE: usize = 8;

/// What makes an endpoint the same one though its conditions, zone or node change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndpointId {
    addresses: Vec<String>,
    hostname: Option<String>,
    target: Option<(Option<String>, Option<String>)>,
}

impl EndpointId {
    pub fn of(endpoint: &Endpoint) -> Self {
        let mut addresses = endpoint.addresses.clone();
        addresses.sort_unstable();
        let target = endpoint.target_ref.as_ref();
        Self {
            addresses,
            hostname: endpoint.hostname.clone(),
            target: target.map(|target| (target.namespace.clone(), target.name.clone())),
        }
    }
}

/// Ports in an order that does not depend on who wrote them. Slices of different ports hold different endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ports(Vec<(Option<String>, Option<String>, Option<i32>, Option<String>)>);

impl Ports {
    pub fn of(ports: &[EndpointPort]) -> Self {
        let parts = |port: &EndpointPort| {
            (
                port.name.clone(),
                port.protocol.clone(),
                port.port,
                port.app_protocol.clone(),
            )
        };
        let mut ports: Vec<_> = ports.iter().map(parts).collect();
        ports.sort_unstable();
        Self(ports)
    }

    pub fn of_slice(slice: &EndpointSlice) -> Self {
        Self::of(slice.ports.as_deref().unwrap_or_default())
    }

    /// As a slice has them.
    pub fn to_list(&self) -> Option<Vec<EndpointPort>> {
        let ports = self
            .0
            .iter()
            .cloned()
            .map(|(name, protocol, port, app_protocol)| EndpointPort {
                app_protocol,
                name,
                port,
                protocol,
            });
        (!self.0.is_empty()).then(|| ports.collect())
    }
}

/// Who writes a slice.
pub(crate) fn managed_by(slice: &EndpointSlice) -> Option<&str> {
    slice.metadata.labels.as_ref()?.get(MANAGED_BY).map(String::as_str)
}

/// The key of the Service, and of the Endpoints, that a slice belongs to.
pub(crate) fn service_of(slice: &EndpointSlice) -> Option<Key> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(Key::new(slice.metadata.namespace.as_deref()?, name))
}

/// Changes of slices.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Changes {
    /// New ones, with a `generateName`.
    pub create: Vec<EndpointSlice>,
    /// Those that are there and differ.
    pub replace: Vec<EndpointSlice>,
    /// Those that have to go.
    pub delete: Vec<EndpointSlice>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.create.is_empty() && self.replace.is_empty() && self.delete.is_empty()
    }

    /// Makes them so. New slices come first and old ones go last, so that no endpoint is missing meanwhile.
    pub async fn write(self, objects: &Objects) -> Result<(), ControlError> {
        let of = self.create.len() + self.replace.len() + self.delete.len();
        let mut errors = Vec::new();
        for some in self.create.chunks(WRITES_AT_ONCE) {
            let written = join_all(some.iter().map(|slice| objects.create(slice))).await;
            errors.extend(written.into_iter().filter_map(Result::err));
        }
        if errors.iter().any(ControlError::is_namespace_ending) {
            return Ok(());
        }
        for some in self.replace.chunks(WRITES_AT_ONCE) {
            let written = join_all(some.iter().map(|slice| objects.replace(slice))).await;
            errors.extend(written.into_iter().filter_map(Result::err));
        }
        if errors.is_empty() {
            for some in self.delete.chunks(WRITES_AT_ONCE) {
                let gone = join_all(some.iter().map(|slice| delete(objects, slice))).await;
                errors.extend(gone.into_iter().filter_map(Result::err));
            }
        }
        match ControlError::of_several("EndpointSlices", of, errors) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

async fn delete(objects: &Objects, slice: &EndpointSlice) -> Result<(), ControlError> {
    let how = Delete {
        uid: slice.metadata.uid.as_deref(),
        ..Delete::default()
    };
    objects.delete::<EndpointSlice>(&Key::of(slice), &how).await
}
