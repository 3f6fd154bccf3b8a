//! Embedding of generated tables, with one copy for each known Kubernetes version.

use engenho_features::KubernetesVersion;

/// Expands to the texts of `$data/VERSION/$file`, as a [`PerVersion`](crate::embedded::PerVersion). `$data` is relative
/// to the calling file.
#[doc(hidden)]
#[macro_export]
macro_rules! include_tables {
    ($data:literal, $file:literal) => {
        [
            include_str!(concat!($data, "/1.34/", $file)),
            include_str!(concat!($data, "/1.36/", $file)),
            include_str!(concat!($data, "/1.37/", $file)),
        ]
    };
}

/// Number of known versions.
pub const VERSIONS: usize = KubernetesVersion::KNOWN.len();

/// One value for each known version, at its [`slot`].
pub type PerVersion<T> = [T; VERSIONS];

/// Returns the position of a version in [`KubernetesVersion::KNOWN`], which lists every value of the type.
#[inline]
pub const fn slot(kubernetes: KubernetesVersion) -> usize {
    let mut at = 0;
    while KubernetesVersion::KNOWN[at].minor() != kubernetes.minor() {
        at += 1;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_was_generated_for_its_version() {
        for tables in [
            include_tables!("../data", "boot.txt"),
            include_tables!("../data", "columns.txt"),
            include_tables!("../data", "kinds.txt"),
            include_tables!("../data", "schemas.txt"),
            include_tables!("../data", "zeros.txt"),
        ] {
            for &kubernetes in KubernetesVersion::KNOWN {
                let header = format!("# Kubernetes {kubernetes},");
                assert!(
                    tables[slot(kubernetes)].starts_with(&header),
                    "run `cargo xtask forge` for {kubernetes}"
                );
            }
        }
    }
}
