//! Pod Security Standards, as the PodSecurity admission plugin of Kubernetes evaluates them. Pure functions over
//! defaulted objects in their v1 JSON form.
//!
//! The caller classifies a request with [`Target::of`]. Pods go to [`evaluate_pod`] and workload templates to
//! [`evaluate_template`]. Namespaces go to [`create_namespace`] or [`update_namespace`], and then to
//! [`check_pods`] if the update requires it. Only creates and updates are evaluated, after mutating
//! admission and object validation.

mod checks;
mod config;
mod level;
mod namespaces;
mod outcome;
mod pods;

#[cfg(test)]
mod properties;

pub use checks::{NEWEST_MINOR, Violation, Violations, evaluate};
pub use config::{Config, Exemptions};
pub use engenho_validation::FieldError;
pub use level::{Level, LevelVersion, Policy, Version};
pub use namespaces::{
    NAMESPACE_MAX_PODS_TO_CHECK, NAMESPACE_POD_CHECK_TIMEOUT_MS, NamespaceUpdate, PODS_NOT_LISTED, check_pods,
    create_namespace, update_namespace,
};
pub use outcome::{Outcome, audit};
pub use pods::{Request, Target, evaluate_pod, evaluate_template, is_significant_update};
