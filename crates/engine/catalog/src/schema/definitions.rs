//! Built-in OpenAPI definitions: an index of the embedded table, with each definition parsed on first use.
//!
//! Each Kubernetes version has its own range of indices. A reference therefore leads to a definition of the same
//! version, and code that traverses a schema needs no version argument.

use std::sync::OnceLock;

use engenho_features::KubernetesVersion;

use super::handle::Schema;
use super::node::Node;
use super::text;
use super::zeros;
use crate::embedded::{PerVersion, VERSIONS, slot};

static TABLES: PerVersion<&str> = crate::include_tables!("../../data", "schemas.txt");
static INDEXED: PerVersion<OnceLock<Definitions>> = [const { OnceLock::new() }; VERSIONS];

/// Size of each version's range of indices.
const DEFINITIONS_MAX: usize = 2048;

/// One entry of the table.
struct Entry {
    name: &'static str,
    text: &'static str,
    /// The definition's line in the zero-value table.
    zeros: &'static str,
    node: OnceLock<Box<Node>>,
}

/// All definitions of one Kubernetes version, sorted by name.
pub struct Definitions {
    /// Index of the first entry.
    first: usize,
    entries: Vec<Entry>,
    /// Sorted group, version and kind of the definitions that declare them, with the definition's index.
    kinds: Vec<(&'static str, &'static str, &'static str, u16)>,
}

/// Returns the definitions of a Kubernetes version.
pub fn for_version(kubernetes: KubernetesVersion) -> &'static Definitions {
    INDEXED[slot(kubernetes)].get_or_init(|| Definitions::index(kubernetes))
}

/// Returns the definitions in whose range an index lies.
#[inline]
pub(crate) fn containing(index: u16) -> Option<&'static Definitions> {
    let at = usize::from(index) / DEFINITIONS_MAX;
    Some(
        INDEXED
            .get(at)?
            .get_or_init(|| Definitions::index(KubernetesVersion::KNOWN[at])),
    )
}

/// Returns the definition at an index of any version.
pub(super) fn resolve(index: u16) -> Option<&'static Node> {
    containing(index)?.node(index)
}

impl Definitions {
    fn index(kubernetes: KubernetesVersion) -> Definitions {
        let first = slot(kubernetes) * DEFINITIONS_MAX;
        let mut entries: Vec<Entry> = Vec::with_capacity(600);
        let mut kinds = Vec::with_capacity(400);
        let mut field_lists = zeros::lines(kubernetes).peekable();
        for (name, text) in text::definitions(TABLES[slot(kubernetes)]) {
            let at = u16::try_from(first + entries.len()).unwrap_or(u16::MAX);
            kinds.extend(text::kinds_of(text).map(|(group, version, kind)| (group, version, kind, at)));
            while field_lists.next_if(|(about, _)| *about < name).is_some() {}
            let zeros = field_lists
                .next_if(|(about, _)| *about == name)
                .map_or("", |(_, field_lists)| field_lists);
            entries.push(Entry {
                name,
                text,
                zeros,
                node: OnceLock::new(),
            });
        }
        kinds.sort_unstable();
        Definitions { first, entries, kinds }
    }

    fn entry(&self, index: u16) -> Option<&Entry> {
        self.entries.get(usize::from(index).wrapping_sub(self.first))
    }

    /// Returns the number of definitions.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates over the sorted names of all definitions.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.entries.iter().map(|entry| entry.name)
    }

    /// Returns the name of the definition at an index.
    pub fn name(&self, index: u16) -> Option<&'static str> {
        self.entry(index).map(|entry| entry.name)
    }

    /// Returns the index of a definition by name.
    pub fn find(&self, name: &str) -> Option<u16> {
        let at = self.entries.binary_search_by(|entry| entry.name.cmp(name)).ok()?;
        u16::try_from(self.first + at).ok()
    }

    /// Returns the index of a kind's definition. Options kinds declare many groups, all of which lead to the same
    /// definition.
    pub fn find_kind(&self, group: &str, version: &str, kind: &str) -> Option<u16> {
        let at = self
            .kinds
            .partition_point(|have| (have.0, have.1, have.2) < (group, version, kind));
        let found = self.kinds.get(at)?;
        ((found.0, found.1, found.2) == (group, version, kind)).then_some(found.3)
    }

    /// Returns the definition at an index, parsing it on first use.
    pub fn node(&self, index: u16) -> Option<&Node> {
        let entry = self.entry(index)?;
        Some(entry.node.get_or_init(|| {
            // The table is embedded, and a test checks that every definition parses.
            let mut node = text::parse_definition(entry.text, &|name| self.find(name)).unwrap_or_default();
            zeros::apply(entry.zeros, &mut node);
            Box::new(node)
        }))
    }

    /// Returns the schema at an index.
    pub fn at(&self, index: u16) -> Option<Schema<'_>> {
        self.node(index).map(Schema::new)
    }

    /// Returns a schema by its definition's full name.
    pub fn get(&self, name: &str) -> Option<Schema<'_>> {
        self.at(self.find(name)?)
    }

    /// Returns the schema of a kind.
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<Schema<'_>> {
        self.at(self.find_kind(group, version, kind)?)
    }

    /// Returns the number of definitions parsed so far.
    pub fn parsed(&self) -> usize {
        self.entries.iter().filter(|entry| entry.node.get().is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_definition_parses_and_every_reference_resolves() {
        for &kubernetes in KubernetesVersion::KNOWN {
            let all = Definitions::index(kubernetes);
            assert!(
                (500..=DEFINITIONS_MAX).contains(&all.len()),
                "{} definitions",
                all.len()
            );
            for entry in &all.entries {
                text::parse_definition(entry.text, &|name| all.find(name))
                    .unwrap_or_else(|error| panic!("{}: {error}", entry.name));
                let index = all.find(entry.name).expect("an index");
                for &other in KubernetesVersion::KNOWN {
                    assert_eq!(
                        for_version(other).name(index),
                        (other == kubernetes).then_some(entry.name)
                    );
                }
            }
            assert!(all.names().is_sorted());
        }
    }

    /// Custom resources decode their metadata without a version.
    #[test]
    fn object_meta_is_the_same_in_all_versions() {
        for name in ["ObjectMeta", "OwnerReference", "ManagedFieldsEntry"] {
            let source = |of: &Definitions| {
                let index = of.find(&format!("io.k8s.apimachinery.pkg.apis.meta.v1.{name}"));
                let entry = of.entry(index.unwrap()).unwrap();
                // From 1.37, the elements of lists and maps have no default. A null decodes to that zero value anyway.
                let text = entry.text.replace(" =\"\"}", "}").replace(" =\"\"]", "]");
                (text.replace(" ={}]", "]").replace("[@", "[$"), entry.zeros)
            };
            for known in KubernetesVersion::KNOWN {
                assert_eq!(
                    source(for_version(*known)),
                    source(for_version(KubernetesVersion::V1_34)),
                    "{known}"
                );
            }
        }
    }
}
