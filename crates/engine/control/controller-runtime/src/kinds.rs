//! Kinds, object keys and storage key prefixes.

use engenho_apimachinery::storage_key;
pub use engenho_client::typed::{Key, Kind, controller_of, controller_reference};

/// Returns the storage key prefix of a kind.
pub(crate) fn storage_prefix<T: Kind>() -> String {
    storage_key::resource(T::GROUP, T::URL_PATH_SEGMENT)
}
