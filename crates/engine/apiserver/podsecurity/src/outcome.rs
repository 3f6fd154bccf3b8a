//! The result of evaluating a pod or workload.

/// Full keys of the audit annotations.
pub mod audit {
    /// The reason for an exemption: `user`, `namespace` or `runtimeClass`.
    pub const EXEMPT: &str = "pod-security.kubernetes.io/exempt";
    /// The level and version that was enforced.
    pub const ENFORCE_POLICY: &str = "pod-security.kubernetes.io/enforce-policy";
    /// The violations of the audit level.
    pub const AUDIT_VIOLATIONS: &str = "pod-security.kubernetes.io/audit-violations";
    /// The error in a namespace's policy labels.
    pub const ERROR: &str = "pod-security.kubernetes.io/error";
}

/// The plugin's response to a request. The default allows it without warnings or annotations.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcome {
    /// The reason for a denial: the text that follows `pods "name" is forbidden: `.
    pub denied: Option<String>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
    /// Audit annotations, as full keys and values.
    pub audit: Vec<(&'static str, String)>,
}

impl Outcome {
    /// Returns an outcome that allows the request with one audit annotation.
    pub(crate) fn annotated(key: &'static str, value: impl Into<String>) -> Self {
        Self {
            audit: vec![(key, value.into())],
            ..Self::default()
        }
    }

    /// Returns true if the request is allowed.
    pub fn allowed(&self) -> bool {
        self.denied.is_none()
    }
}
