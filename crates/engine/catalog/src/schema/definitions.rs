//! Built-in OpenAPI definitions: an index of the embedded table, with each definition parsed on first use.

use std::sync::OnceLock;

use super::handle::Schema;
use super::node::Node;
use super::text;
use super::zeros;

static TABLE: &str = include_str!("../../data/schemas.txt");

/// One entry of the table.
struct Entry {
    name: &'static str,
    text: &'static str,
    /// The definition's line in the zero-value table.
    zeros: &'static str,
    node: OnceLock<Box<Node>>,
}

/// All definitions, sorted by name.
pub struct Definitions {
    entries: Vec<Entry>,
    /// Sorted group, version and kind of the definitions that declare them, with the definition's index.
    kinds: Vec<(&'static str, &'static str, &'static str, u16)>,
}

/// Returns the definitions of Kubernetes 1.34.
pub fn builtin() -> &'static Definitions {
    static BUILTIN: OnceLock<Definitions> = OnceLock::new();
    BUILTIN.get_or_init(|| Definitions::index(TABLE))
}

impl Definitions {
    fn index(table: &'static str) -> Definitions {
        let mut entries: Vec<Entry> = Vec::with_capacity(600);
        let mut kinds = Vec::with_capacity(400);
        let mut field_lists = zeros::lines().peekable();
        for (name, text) in text::definitions(table) {
            let at = u16::try_from(entries.len()).unwrap_or(u16::MAX);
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
        Definitions { entries, kinds }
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
        self.entries.get(usize::from(index)).map(|entry| entry.name)
    }

    /// Returns the index of a definition by name.
    pub fn find(&self, name: &str) -> Option<u16> {
        let at = self.entries.binary_search_by(|entry| entry.name.cmp(name)).ok()?;
        u16::try_from(at).ok()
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
        let entry = self.entries.get(usize::from(index))?;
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
        let all = Definitions::index(TABLE);
        assert!(all.len() > 500, "only {} definitions", all.len());
        for entry in &all.entries {
            text::parse_definition(entry.text, &|name| all.find(name))
                .unwrap_or_else(|error| panic!("{}: {error}", entry.name));
        }
        assert!(all.names().is_sorted());
    }
}
