//! Lookups between Services and their EndpointSlices.

use std::sync::Arc;

use engenho_controller_runtime::{Cache, Key, Kind as _};
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// Returns the key of the Service that a slice belongs to.
pub(crate) fn service_of(slice: &EndpointSlice) -> Option<Key> {
    Some(Key::new(slice.metadata.namespace.as_deref()?, slice.index_value()?))
}

/// Returns the slices of a Service.
pub(crate) fn slices_of(cache: &Cache, service: &Key) -> Vec<Arc<EndpointSlice>> {
    let mut slices = cache.by_index::<EndpointSlice>(&service.name);
    slices.retain(|slice| slice.metadata.namespace.as_deref() == Some(&service.namespace));
    slices
}
