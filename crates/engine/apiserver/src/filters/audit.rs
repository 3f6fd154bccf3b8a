//! Audit filter: opens a request's audit event and completes it with the response.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, header};
use http_body::Body as _;
use serde_json::Value;

use super::Scope;
use crate::audit::{self, AuditContext, CompletionGuard};
use crate::authorizer::Identity;
use crate::outbound::reverse_proxy::ProxiedResponse;
use crate::protocol::body::{self, Body};
use crate::protocol::identity::Peer;
use crate::protocol::status::Status;

/// Largest response body that is decoded for the audit log.
const AUDITED_BYTES_MAX: u64 = 2 << 20;

/// The open audit event of a request.
pub(super) struct Audit {
    /// The event, for annotations.
    pub event: Arc<AuditContext>,
    /// Completes the event if the client disconnects and the request's future is dropped.
    finish: CompletionGuard,
}

impl Audit {
    /// Opens the event if the policy audits this request. A failed authentication is logged at once.
    pub(crate) fn begin(
        scope: &Scope<'_>,
        user: &Result<Identity, Status>,
        authenticating: Duration,
        request: &Request<Body>,
    ) -> Option<Self> {
        let server = scope.server;
        let log = server.deps.observers.audit.as_ref()?;
        let user = match user {
            Ok(user) => user,
            Err(status) => {
                if status.code == 401 {
                    audit::refused(log, &server.deps.clock, request, &["bearer"]);
                }
                return None;
            }
        };
        let peer = request.extensions().get::<Peer>().map(|peer| peer.0);
        let id = String::from_utf8_lossy(scope.audit_id.as_bytes()).into_owned();
        let attributes = scope.info.attributes(user);
        let sent = (request.uri(), request.headers());
        let (level, event) = AuditContext::begin(log, &server.deps.clock, &attributes, &id, sent, peer);
        server.metrics.audit_levels.with_label_values(&[level.as_str()]).inc();
        let event = event?;
        event.track_latency("authentication", authenticating);
        let finish = CompletionGuard::of(Arc::clone(&event));
        Some(Self { event, finish })
    }

    /// Records the response. The event of a long-running request is completed when its body ends.
    pub(crate) async fn finish(mut self, scope: &Scope<'_>, response: &mut Response<Body>) {
        record_outcome(scope, &self.event, response).await;
        if scope.is_long_running {
            self.event.started();
            let ended = CompletionGuard::of(Arc::clone(&self.event));
            let inner = std::mem::replace(response.body_mut(), body::empty());
            *response.body_mut() = body::until_dropped(inner, ended);
        } else {
            self.event.annotate_latencies(scope.started.elapsed());
            self.event.complete();
        }
        self.finish.disarm();
    }
}

/// Records the response in the audit event. A buffered body is decoded if the audit level includes response bodies or
/// if it may be a Status. Proxied responses are never decoded.
async fn record_outcome(scope: &Scope<'_>, audited: &AuditContext, response: &mut Response<Body>) {
    let code = response.status().as_u16();
    if response.extensions().get::<ProxiedResponse>().is_some() {
        return audited.outcome(code, None);
    }
    let known = response
        .body()
        .size_hint()
        .exact()
        .filter(|bytes| *bytes <= AUDITED_BYTES_MAX);
    let is_status = code >= 300 || known.is_some_and(|bytes| bytes < 4096);
    if known.is_none() || !(audited.records_responses() || is_status) {
        return audited.outcome(code, None);
    }
    let inner = std::mem::replace(response.body_mut(), body::empty());
    let Ok(bytes) = body::read(inner, AUDITED_BYTES_MAX as usize).await else {
        return audited.outcome(code, None);
    };
    let kind = response
        .headers()
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok());
    let value: Option<Value> = match kind.and_then(|kind| kind.split(';').next()) {
        Some("application/json") => serde_json::from_slice(&bytes).ok(),
        Some("application/yaml") => engenho_yaml::decode(&bytes).ok().map(|read| read.value),
        Some("application/vnd.kubernetes.protobuf") => scope.server.protobuf().decode(&bytes, None).ok(),
        _ => None,
    };
    *response.body_mut() = body::full(bytes);
    audited.outcome(code, value);
}
