//! The routing table: which handler serves a resource or subresource.

use engenho_catalog::Resource;

use super::reviews::Review;

/// The handler of a resource or subresource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    /// The generic verbs over stored objects.
    Objects,
    /// The generic get, update and patch, restricted by the subresource's strategy.
    Part {
        /// True if the subresource can be served as a Table.
        has_table: bool,
    },
    Scale,
    Binding,
    Eviction,
    Token,
    /// Logs, exec, attach and port-forward.
    Stream,
    Proxy,
    Review(Review),
    /// The `bindings` resource.
    Bindings,
    ComponentStatuses,
    /// `metrics.k8s.io`.
    ResourceMetrics,
    /// Objects that are computed from state outside the store.
    Derived,
}

impl Endpoint {
    /// Returns the endpoint; `None` if the resource has no such subresource.
    pub(crate) fn of(resource: &Resource, subresource: &str) -> Option<Self> {
        if subresource.is_empty() {
            return Self::of_resource(resource);
        }
        let found = resource.subresource(subresource)?;
        Some(match subresource {
            _ if found.serves_paths_below() => Self::Proxy,
            _ if found.connect || found.plain_text => Self::Stream,
            "scale" => Self::Scale,
            "binding" => Self::Binding,
            "eviction" => Self::Eviction,
            "token" => Self::Token,
            name => Self::Part {
                has_table: name == "status",
            },
        })
    }

    fn of_resource(resource: &Resource) -> Option<Self> {
        Some(match (&*resource.group, &*resource.plural) {
            _ if resource.is_stored() => Self::Objects,
            ("", "bindings") => Self::Bindings,
            ("", "componentstatuses") => Self::ComponentStatuses,
            (crate::resource_metrics::GROUP, _) => Self::ResourceMetrics,
            _ if resource.is_custom() => Self::Derived,
            (_, "selfsubjectaccessreviews") => Self::Review(Review::SelfAccess),
            (_, "subjectaccessreviews" | "localsubjectaccessreviews") => Self::Review(Review::Access),
            (_, "selfsubjectrulesreviews") => Self::Review(Review::SelfRules),
            (_, "selfsubjectreviews") => Self::Review(Review::SelfSubject),
            (_, "tokenreviews") => Self::Review(Review::Token),
            _ => return None,
        })
    }

    /// Returns whether a client may ask for a Table. Streams ignore the shape.
    pub(crate) fn allows_table(self) -> bool {
        match self {
            Self::Part { has_table } => has_table,
            Self::Objects
            | Self::Scale
            | Self::ComponentStatuses
            | Self::ResourceMetrics
            | Self::Derived
            | Self::Stream
            | Self::Proxy => true,
            Self::Binding | Self::Eviction | Self::Token | Self::Review(_) | Self::Bindings => false,
        }
    }
}

/// Returns the warning for users of a deprecated built-in resource (upstream's `APILifecycleDeprecated`).
pub(super) fn deprecation(resource: &Resource) -> Option<&'static str> {
    match (&*resource.group, &*resource.plural) {
        ("", "componentstatuses") => Some("v1 ComponentStatus is deprecated in v1.19+"),
        ("", "endpoints") => Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
        _ => None,
    }
}
