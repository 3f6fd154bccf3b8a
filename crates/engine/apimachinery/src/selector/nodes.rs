//! Node selectors and required node affinity: the nodes that a pod may run on.

use std::collections::BTreeSet;

use super::Labels;
use super::requirement::{Expression, Requirement};

/// The only field that `matchFields` supports.
const NAME_FIELD: &str = "metadata.name";

/// A compiled `NodeSelectorTerm`. A node must meet all of its requirements, and there is at least one.
///
/// [`node_term!`](crate::node_term) compiles one from a `k8s-openapi` struct.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeTerm {
    labels: Vec<Requirement>,
    names: Vec<Requirement>,
}

impl NodeTerm {
    /// Compiles a term. Returns `None` if it is empty or invalid, and so matches no node.
    pub fn from_parts<'a, 'b>(
        match_expressions: impl Iterator<Item = Expression<'a>>,
        match_fields: impl Iterator<Item = Expression<'b>>,
    ) -> Option<Self> {
        let labels: Vec<Requirement> = match_expressions.map(Requirement::new).collect::<Option<_>>()?;
        let names: Vec<Requirement> = match_fields.map(Requirement::new).collect::<Option<_>>()?;
        let supported = names.iter().all(|requirement| requirement.key == NAME_FIELD);
        (supported && !(labels.is_empty() && names.is_empty())).then_some(Self { labels, names })
    }

    /// Returns whether the term matches a node with this name and these labels.
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        self.names.iter().all(|requirement| requirement.matches(Some(name)))
            && self
                .labels
                .iter()
                .all(|requirement| requirement.matches(labels.get(&requirement.key).map(String::as_str)))
    }

    /// Returns the only node names that can match, if the term lists names.
    fn named(&self) -> Option<BTreeSet<String>> {
        let mut nodes: Option<BTreeSet<String>> = None;
        for values in self.names.iter().filter_map(Requirement::allowed_values) {
            nodes = Some(match nodes {
                Some(nodes) => nodes.intersection(values).cloned().collect(),
                None => values.clone(),
            });
        }
        nodes
    }
}

/// A pod's `nodeSelector` and required node affinity. The default matches every node.
///
/// [`required_nodes!`](crate::required_nodes) compiles them from a `PodSpec`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredNodes {
    labels: Labels,
    terms: Option<Vec<NodeTerm>>,
}

impl RequiredNodes {
    /// Combines the labels of `nodeSelector` with the terms of the required node affinity, if the pod has one.
    pub fn from_parts(labels: Labels, terms: Option<Vec<NodeTerm>>) -> Self {
        Self { labels, terms }
    }

    /// Removes and returns the labels of `nodeSelector`, for callers that have an index to check them against.
    pub fn take_labels(&mut self) -> Labels {
        std::mem::take(&mut self.labels)
    }

    /// Returns whether there is no constraint, so that every node matches.
    #[inline]
    pub fn is_any(&self) -> bool {
        self.labels.is_empty() && self.terms.is_none()
    }

    /// Returns whether a node with this name and these labels meets the constraints.
    #[inline]
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        self.is_any() || self.matches_constraints(name, labels)
    }

    // Not inlined, so that a node's labels are not loaded when there is no constraint.
    #[inline(never)]
    fn matches_constraints(&self, name: &str, labels: &Labels) -> bool {
        self.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self
                .terms
                .as_ref()
                .is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)))
    }

    /// Returns the only node names that can match, if every term lists names. The set is empty if each term
    /// contradicts itself.
    pub fn named(&self) -> Option<BTreeSet<String>> {
        let terms = self.terms.as_ref().filter(|terms| !terms.is_empty())?;
        terms.iter().try_fold(BTreeSet::new(), |mut all, term| {
            all.extend(term.named()?);
            Some(all)
        })
    }
}
