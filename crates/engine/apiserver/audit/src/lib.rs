//! Auditing of API requests, as in Kubernetes 1.34: the audit [`Policy`], the audit [`Event`], and a hash [`chain`]
//! over the lines of the audit log.

pub mod chain;
mod event;
mod policy;

pub use event::{AuthenticationMetadata, Event, ObjectReference, ResponseStatus, UserInfo, without_managed_fields};
pub use policy::{AuditConfig, Level, Policy, PolicyError, Stage};
