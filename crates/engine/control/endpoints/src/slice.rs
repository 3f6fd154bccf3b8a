//! EndpointSlice helpers shared by the EndpointSlice and mirroring controllers: endpoint and port identity, and batched
//! writes.

use engenho_controller_runtime::{ControlError, Delete, Key, TypedClient};
use futures_util::future::join_all;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

/// Label that names a slice's Service.
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Label that names the controller managing a slice.
pub(crate) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Label on the endpoints of a headless Service.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";
/// Maximum number of concurrent writes.
const WRITE_CONCURRENCY: usize = 8;

/// Identity of an endpoint, which is stable when its conditions, zone or node change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndpointId {
    addresses: Vec<String>,
    hostname: Option<String>,
    target: Option<(Option<String>, Option<String>)>,
}

impl EndpointId {
    pub(crate) fn of(endpoint: &Endpoint) -> Self {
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

/// A sorted port list. Endpoints with different port lists go into different slices.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ports(Vec<(Option<String>, Option<String>, Option<i32>, Option<String>)>);

impl Ports {
    pub(crate) fn of(ports: &[EndpointPort]) -> Self {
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

    pub(crate) fn of_slice(slice: &EndpointSlice) -> Self {
        Self::of(slice.ports.as_deref().unwrap_or_default())
    }

    /// Converts to the `ports` field of an EndpointSlice.
    pub(crate) fn to_list(&self) -> Option<Vec<EndpointPort>> {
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

/// Returns a slice's `managed-by` label.
pub(crate) fn managed_by(slice: &EndpointSlice) -> Option<&str> {
    slice.metadata.labels.as_ref()?.get(MANAGED_BY).map(String::as_str)
}

/// Returns the key of a slice's Service, which is also the key of its Endpoints.
pub(crate) fn service_of(slice: &EndpointSlice) -> Option<Key> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(Key::new(slice.metadata.namespace.as_deref()?, name))
}

/// Pending writes to EndpointSlices.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Changes {
    /// Slices to create, each with a `generateName`.
    pub create: Vec<EndpointSlice>,
    /// Slices to update.
    pub replace: Vec<EndpointSlice>,
    /// Slices to delete.
    pub delete: Vec<EndpointSlice>,
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        self.create.is_empty() && self.replace.is_empty() && self.delete.is_empty()
    }

    /// Performs the writes. Creates come first and deletes last, so that no endpoint is missing in between.
    pub(crate) async fn write(self, objects: &TypedClient) -> Result<(), ControlError> {
        let of = self.create.len() + self.replace.len() + self.delete.len();
        let mut errors = Vec::new();
        for some in self.create.chunks(WRITE_CONCURRENCY) {
            let written = join_all(some.iter().map(|slice| objects.create(slice))).await;
            errors.extend(written.into_iter().filter_map(Result::err));
        }
        if errors.iter().any(ControlError::is_namespace_terminating) {
            return Ok(());
        }
        for some in self.replace.chunks(WRITE_CONCURRENCY) {
            let written = join_all(some.iter().map(|slice| objects.replace(slice))).await;
            errors.extend(written.into_iter().filter_map(Result::err));
        }
        if errors.is_empty() {
            for some in self.delete.chunks(WRITE_CONCURRENCY) {
                let gone = join_all(some.iter().map(|slice| delete(objects, slice))).await;
                errors.extend(gone.into_iter().filter_map(Result::err));
            }
        }
        match ControlError::partial("EndpointSlices", of, errors) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

async fn delete(objects: &TypedClient, slice: &EndpointSlice) -> Result<(), ControlError> {
    let how = Delete {
        uid: slice.metadata.uid.as_deref(),
        ..Delete::default()
    };
    objects.delete::<EndpointSlice>(&Key::of(slice), &how).await
}
