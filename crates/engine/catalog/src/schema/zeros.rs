//! Encoding of zero values (`omitempty`) in the API's Go types, which OpenAPI does not describe.
//!
//! `zeros.txt` has one line per definition, in the order of the schema table: its name, then `omitted=`, `null=`
//! and `written=` with field names. `cargo xtask forge` generates it.

use engenho_features::KubernetesVersion;

use super::node::Node;
use crate::embedded::{PerVersion, slot};

static TABLES: PerVersion<&str> = crate::include_tables!("../../data", "zeros.txt");

/// Output of Go's JSON encoder for a field that has its zero value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Zero {
    /// No special handling: a nil pointer is omitted, and a struct is always written.
    #[default]
    Unset,
    /// Omitted (`omitempty`): an empty string, false, 0 or an empty list or map equals an absent field.
    Omitted,
    /// Written as null: a list, map, time or pointer without `omitempty`.
    Null,
    /// Written as the zero value.
    Written,
}

/// Iterates over the table's lines as a definition name and its field lists.
pub(super) fn lines(kubernetes: KubernetesVersion) -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = TABLES[slot(kubernetes)].lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' '))
}

/// Applies a line's field lists to its definition.
pub(super) fn apply(field_lists: &str, node: &mut Node) {
    for field_list in field_lists.split(' ') {
        let (zero, fields) = match field_list.split_once('=') {
            Some(("omitted", fields)) => (Zero::Omitted, fields),
            Some(("null", fields)) => (Zero::Null, fields),
            Some(("written", fields)) => (Zero::Written, fields),
            _ => continue,
        };
        for field in fields.split(',') {
            let at = node.properties.binary_search_by(|(have, _)| have.as_ref().cmp(field));
            if let Some((_, property)) = at.ok().and_then(|at| node.properties.get_mut(at)) {
                property.zero = zero;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::definitions::for_version;
    use super::*;

    fn zero(definition: &str, field: &str) -> Zero {
        let schema = for_version(KubernetesVersion::V1_34)
            .get(definition)
            .expect("a definition");
        schema.property(field).expect("a property").zero()
    }

    #[test]
    fn fields_have_expected_zero_encoding() {
        for (definition, field, expected) in [
            ("io.k8s.api.core.v1.Container", "name", Zero::Written),
            ("io.k8s.api.core.v1.Container", "args", Zero::Omitted),
            ("io.k8s.api.core.v1.Container", "resources", Zero::Unset),
            ("io.k8s.api.core.v1.Container", "livenessProbe", Zero::Unset),
            ("io.k8s.api.core.v1.Event", "reportingComponent", Zero::Written),
            ("io.k8s.api.core.v1.Event", "lastTimestamp", Zero::Null),
            ("io.k8s.api.core.v1.ResourceFieldSelector", "divisor", Zero::Written),
            ("io.k8s.api.discovery.v1.EndpointSlice", "ports", Zero::Null),
            (
                "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta",
                "creationTimestamp",
                Zero::Omitted,
            ),
            // A field of an inlined struct.
            ("io.k8s.api.core.v1.ConfigMapKeySelector", "name", Zero::Omitted),
        ] {
            assert_eq!(zero(definition, field), expected, "{definition} {field}");
        }
    }

    #[test]
    fn every_line_names_an_existing_definition_and_fields() {
        for &kubernetes in KubernetesVersion::KNOWN {
            let definitions = for_version(kubernetes);
            let mut count = 0;
            for (name, field_lists) in lines(kubernetes) {
                count += 1;
                let node = definitions.find(name).and_then(|at| definitions.node(at));
                let node = node.unwrap_or_else(|| panic!("no {name}"));
                for field_list in field_lists.split(' ') {
                    let (word, fields) = field_list.split_once('=').expect("a word and fields");
                    assert!(["omitted", "null", "written"].contains(&word), "{word}");
                    for field in fields.split(',') {
                        let found = node.property(field).unwrap_or_else(|| panic!("no {field} in {name}"));
                        assert_ne!(found.zero, Zero::Unset, "{name} {field}");
                    }
                }
            }
            assert!(count > 400, "only {count} lines");
        }
    }
}
