//! The places of a pending restore: the work that `engenho restore --kit` leaves to the started member.

use engenho_apimachinery::storage_key;

/// The folder in the data directory from which the restored member learns of that work.
pub const DIRECTORY: &str = "pending-restore";

/// Returns the prefix of the store's keys about the last restore. They are not API objects.
pub fn key_prefix() -> String {
    [storage_key::ROOT, "restore.engenho.io/"].concat()
}

/// Returns the key that exists until the claim `NAMESPACE/NAME` is restored.
pub fn claim_key(claim: &str) -> String {
    format!("{}parts/claim/{claim}", key_prefix())
}
