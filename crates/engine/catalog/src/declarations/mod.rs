//! The declaration of each built-in kind: its strategy, defaults, validation, warnings, table printer and hooks.
//!
//! Every field is required. `None` and `NONE` say that upstream has nothing there. `engenho-strategy` does not compile
//! while a kind of a served Kubernetes version has no declaration.
//!
//! The declarations are macros, because their functions are in crates that depend on this one, and that are also used
//! without the API server. Each of these crates expands one field into a constant with [`declared!`](crate::declared).
//! The field's paths and type are resolved there, in these files under `crates/engine/apiserver`:
//!
//! | Field | Value | Resolved in |
//! |---|---|---|
//! | `strategy` | Status, generation, field selectors and deletion | `strategy/src/kinds/mod.rs` |
//! | `defaults` | Defaults that the schema does not express | `defaults/src/lib.rs` |
//! | `validation` | Validation on create, on update and of subresources | `validation/src/kinds.rs` |
//! | `warnings` | Warnings on create, on update and of subresources | `warnings/src/lib.rs` |
//! | `table` | The cells of `kubectl get`, in the order of `columns.txt` | `src/handlers/table/mod.rs` |
//! | `hooks` | Reads and writes of other objects | `src/strategy/mod.rs` |

mod auth;
mod cluster;
mod core;
mod networking;
mod storage;
mod workloads;

use engenho_features::KubernetesVersion;

use crate::embedded::slot;
use crate::gated;

/// The group, version and plural name of a kind.
pub type Key = (&'static str, &'static str, &'static str);

/// One field of all declarations, with a slice for each file of this module.
pub type Declared<T> = &'static [&'static [(Key, T)]];

/// Expands to one field of all declarations, as a [`Declared`](crate::declarations::Declared). `nothing` selects `()`.
#[macro_export]
macro_rules! declared {
    ($field:ident) => {
        &[
            $crate::declared_core_kinds!($field),
            $crate::declared_workloads_kinds!($field),
            $crate::declared_networking_kinds!($field),
            $crate::declared_storage_kinds!($field),
            $crate::declared_auth_kinds!($field),
            $crate::declared_cluster_kinds!($field),
        ]
    };
}

/// The syntax of a declaration. Expands to a slice of each kind's key and `$field`.
#[doc(hidden)]
#[macro_export]
macro_rules! select_declared_field {
    ($field:ident; $(
        ($group:literal, $version:literal, $plural:literal) {
            strategy: $strategy:expr,
            defaults: $defaults:expr,
            validation: $validation:expr,
            warnings: $warnings:expr,
            table: $table:expr,
            hooks: $hooks:expr,
        }
    )*) => {
        &[$((
            ($group, $version, $plural),
            $crate::select_declared_field!(@$field $strategy, $defaults, $validation, $warnings, $table, $hooks),
        )),*]
    };
    (@strategy $it:expr, $b:expr, $c:expr, $d:expr, $e:expr, $f:expr) => { $it };
    (@defaults $a:expr, $it:expr, $c:expr, $d:expr, $e:expr, $f:expr) => { $it };
    (@validation $a:expr, $b:expr, $it:expr, $d:expr, $e:expr, $f:expr) => { $it };
    (@warnings $a:expr, $b:expr, $c:expr, $it:expr, $e:expr, $f:expr) => { $it };
    (@table $a:expr, $b:expr, $c:expr, $d:expr, $it:expr, $f:expr) => { $it };
    (@hooks $a:expr, $b:expr, $c:expr, $d:expr, $e:expr, $it:expr) => { $it };
    (@nothing $($field:expr),*) => { () };
}

const KINDS: Declared<()> = declared!(nothing);

/// Iterates over all kinds and their field.
pub fn iter<T: 'static>(declared: Declared<T>) -> impl Iterator<Item = &'static (Key, T)> {
    declared.iter().copied().flatten()
}

/// Returns the field of a kind in exactly this version, or `None` if that is not built in.
pub fn find_exact<T: 'static>(declared: Declared<T>, group: &str, version: &str, plural: &str) -> Option<&'static T> {
    let version = declared_version(group, version, plural);
    let found = iter(declared).find(|(key, _)| key.2 == plural && key.0 == group && key.1 == version);
    found.map(|(_, field)| field)
}

/// Returns the field of a kind, or `None` if it is not built in. An unknown version counts as the first declared one.
pub fn find<T: 'static>(declared: Declared<T>, group: &str, version: &str, plural: &str) -> Option<&'static T> {
    let mut versions = iter(declared).filter(|(key, _)| key.2 == plural && key.0 == group);
    let first = versions.next()?;
    let exact = std::iter::once(first).chain(versions).find(|(key, _)| key.1 == version);
    Some(&exact.unwrap_or(first).1)
}

/// Returns the version whose declaration applies. The beta version of a gated kind has none of its own.
const fn declared_version<'a>(group: &str, version: &'a str, plural: &str) -> &'a str {
    let mut kinds = gated::KINDS;
    while let [kind, others @ ..] = kinds {
        if same(kind.plural, plural) && same(kind.group, group) && same(kind.beta, version) {
            return gated::STABLE;
        }
        kinds = others;
    }
    version
}

/// Returns the first line of a served version's `kinds.txt` whose kind has no declaration.
///
/// This crate does not assert it itself, because `cargo xtask forge` needs it while a kind is being added.
pub const fn first_undeclared() -> Option<&'static str> {
    let mut versions = KubernetesVersion::SERVED;
    while let [kubernetes, newer @ ..] = versions {
        if let Some(line) = first_undeclared_in(crate::kinds::TABLES[slot(*kubernetes)]) {
            return Some(line);
        }
        versions = newer;
    }
    None
}

const fn first_undeclared_in(mut table: &str) -> Option<&str> {
    let (mut group, mut version) = ("", "");
    while !table.is_empty() {
        let (line, rest) = cut(table, b'\n');
        table = rest;
        let (word, more) = cut(line, b' ');
        if same(word, "version") {
            let (first, second) = cut(more, b'/');
            (group, version) = if second.is_empty() {
                ("", first)
            } else {
                (first, second)
            };
        } else if !word.is_empty() && !same(word, "#") && !is_declared(group, version, word) {
            return Some(line);
        }
    }
    None
}

const fn is_declared(group: &str, version: &str, plural: &str) -> bool {
    let version = declared_version(group, version, plural);
    let mut files = KINDS;
    while let [file, other_files @ ..] = files {
        let mut kinds = *file;
        while let [(key, ()), other_kinds @ ..] = kinds {
            if same(key.2, plural) && same(key.0, group) && same(key.1, version) {
                return true;
            }
            kinds = other_kinds;
        }
        files = other_files;
    }
    false
}

/// `str::split_once` for constants. Without a separator, the second part is empty.
const fn cut(text: &str, separator: u8) -> (&str, &str) {
    let mut at = 0;
    while at < text.len() {
        if text.as_bytes()[at] == separator {
            return (text.split_at(at).0, text.split_at(at + 1).1);
        }
        at += 1;
    }
    (text, "")
}

/// `==` for constants. The names in the table are in lower case.
const fn same(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b)
}

#[cfg(test)]
mod tests {
    use super::{Declared, KINDS, KubernetesVersion, find, find_exact, first_undeclared, first_undeclared_in, iter};
    use crate::Catalog;

    #[test]
    fn each_kind_of_the_catalog_is_declared_once_and_no_other() {
        let mut declared: Vec<(&str, &str, &str)> = iter(KINDS).map(|(key, ())| *key).collect();
        let catalogs = KubernetesVersion::SERVED.iter().copied().map(Catalog::for_version);
        let resources = catalogs.flat_map(|catalog| catalog.resources());
        let mut served: Vec<_> = resources.map(|it| (&*it.group, &*it.version, &*it.plural)).collect();
        declared.sort_unstable();
        served.sort_unstable();
        served.dedup();
        assert_eq!(declared, served);
        assert_eq!(first_undeclared(), None);
    }

    #[test]
    fn new_kind_group_or_version_is_undeclared() {
        let known = "# Comment\n\nversion v1\npods pod\n  status Pod\nversion apps/v1\ndeployments deployment\n";
        assert_eq!(first_undeclared_in(known), None);
        for (more, line) in [
            ("widgets widget", "widgets widget"),
            ("pods pod\n", "pods pod"),
            ("version apps/v2\ndeployments deployment\n", "deployments deployment"),
        ] {
            assert_eq!(first_undeclared_in(&format!("{known}{more}")), Some(line));
        }
    }

    #[test]
    fn lookup_prefers_the_exact_version() {
        const FIELD: Declared<u8> = &[&[(("a", "v2", "things"), 2)], &[(("a", "v1", "things"), 1)]];
        assert_eq!(find(FIELD, "a", "v1", "things"), Some(&1));
        assert_eq!(find(FIELD, "a", "v3", "things"), Some(&2));
        assert_eq!(find_exact(FIELD, "a", "v3", "things"), None);
        assert_eq!(find(FIELD, "b", "v1", "things"), None);
    }
}
