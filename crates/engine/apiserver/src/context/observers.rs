//! Metrics and the audit log. They are shared with the listener and outlive an API server.

use std::sync::Arc;

use crate::audit::AuditLog;
use crate::metrics::ListenerMetrics;

/// A member's metrics and audit log. Cheap to clone.
#[derive(Clone, Default)]
pub struct Observers {
    /// Metrics of TLS handshakes and authentication.
    pub listener: Arc<ListenerMetrics>,
    /// The audit log, if requests are audited.
    pub audit: Option<Arc<AuditLog>>,
    /// Metrics of the whole process, which `/metrics` includes.
    pub process: prometheus::Registry,
}
