//! Adapters from the structs of `k8s-openapi` to selectors.
//!
//! They are macros because this crate does not depend on `k8s-openapi`: they read the structs by field name in the
//! calling crate.

/// Iterates over an `Option<Vec<LabelSelectorRequirement>>` or `Option<Vec<NodeSelectorRequirement>>` as expressions.
#[doc(hidden)]
#[macro_export]
macro_rules! selector_expressions {
    ($requirements:expr) => {
        $requirements.iter().flatten().map(|one| $crate::selector::Expression {
            key: one.key.as_str(),
            operator: one.operator.as_str(),
            values: one.values.as_deref().unwrap_or_default(),
        })
    };
}

/// Compiles a `&LabelSelector` to a `Result<Selector, SelectorError>`.
#[macro_export]
macro_rules! try_label_selector {
    ($selector:expr) => {{
        let selector = $selector;
        let expressions = $crate::selector_expressions!(selector.match_expressions);
        $crate::selector::Selector::from_parts(selector.match_labels.as_ref(), expressions)
    }};
}

/// Compiles an `Option<&LabelSelector>` to a [`Selector`](crate::selector::Selector). A missing or invalid selector
/// matches nothing.
#[macro_export]
macro_rules! label_selector {
    ($selector:expr) => {
        $selector
            .and_then(|present| $crate::try_label_selector!(present).ok())
            .unwrap_or($crate::selector::Selector::NOTHING)
    };
}

/// Returns whether a `&LabelSelector` matches an `Option<&Labels>`, without compiling or allocating.
#[macro_export]
macro_rules! selects {
    ($selector:expr, $labels:expr $(,)?) => {{
        let selector = $selector;
        let expressions = $crate::selector_expressions!(selector.match_expressions);
        $crate::selector::parts_match(selector.match_labels.as_ref(), expressions, $labels)
    }};
}

/// Compiles a `&NodeSelectorTerm` to an `Option<NodeTerm>`, which is `None` if the term matches no node.
#[macro_export]
macro_rules! node_term {
    ($term:expr) => {{
        let term = $term;
        let expressions = $crate::selector_expressions!(term.match_expressions);
        let fields = $crate::selector_expressions!(term.match_fields);
        $crate::selector::NodeTerm::from_parts(expressions, fields)
    }};
}

/// Compiles a `&NodeSelector` to a `Vec<NodeTerm>`. A node must match one of the terms.
#[macro_export]
macro_rules! node_terms {
    ($selector:expr) => {
        $selector
            .node_selector_terms
            .iter()
            .filter_map(|one| $crate::node_term!(one))
            .collect::<Vec<$crate::selector::NodeTerm>>()
    };
}

/// Compiles the `nodeSelector` and required node affinity of a `&PodSpec` to
/// [`RequiredNodes`](crate::selector::RequiredNodes).
#[macro_export]
macro_rules! required_nodes {
    ($spec:expr) => {{
        let spec = $spec;
        let affinity = spec.affinity.as_ref().and_then(|all| all.node_affinity.as_ref());
        let required = affinity.and_then(|node| node.required_during_scheduling_ignored_during_execution.as_ref());
        let terms = required.map(|required| $crate::node_terms!(required));
        $crate::selector::RequiredNodes::from_parts(spec.node_selector.clone().unwrap_or_default(), terms)
    }};
}
