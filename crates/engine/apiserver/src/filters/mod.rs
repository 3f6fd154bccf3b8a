//! The filter chain that every request passes before it reaches a handler.
//!
//! In order: tracing, retry, authentication, audit, timeout, panic recovery, impersonation, API Priority and Fairness
//! (APF), authorization. [`handle`] is the entry point.

mod audit;
mod authentication;
mod authorization;
mod flow_control;
mod impersonation;
mod max_in_flight;
mod metrics;
mod recovery;
mod retry;
mod timeout;
mod trace;

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, Request, Response};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use self::audit::Audit;
use crate::audit::AuditContext;
use crate::authorizer::Identity;
use crate::base::random;
use crate::context::ServerState;
use crate::flowcontrol::RequestClass;
use crate::flowcontrol::pacing;
use crate::handlers::{self, Authorized};
use crate::metrics::Labels;
use crate::protocol::body::{self, Body};
use crate::protocol::negotiate::{self, Media};
use crate::protocol::request::RequestInfo;
use crate::protocol::status::Status;
use crate::protocol::{identity, respond};
use crate::storage::retry::RetryMode;

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Request scope: the attributes that all filters share.
struct Scope<'a> {
    server: &'a Arc<ServerState>,
    info: RequestInfo,
    labels: Labels,
    audit_id: HeaderValue,
    started: Instant,
    /// Encoding of error responses.
    media: Media,
    is_head: bool,
    /// Long-running requests (watch, exec, logs, proxy) have no timeout and hold no APF seat once they stream.
    is_long_running: bool,
}

impl<'a> Scope<'a> {
    /// Parses the request and assigns its audit ID, which is passed on to webhooks and aggregated API servers.
    fn new(server: &'a Arc<ServerState>, request: &mut Request<Body>) -> Self {
        let started = Instant::now();
        let info = RequestInfo::decode(request.method(), request.uri());
        let given = request.headers().get(AUDIT_ID).filter(|id| !id.is_empty()).cloned();
        let audit_id = given.unwrap_or_else(|| {
            HeaderValue::from_str(&random::uuid(&*server.deps.entropy)).unwrap_or(HeaderValue::from_static("-"))
        });
        request.headers_mut().insert(AUDIT_ID, audit_id.clone());
        let streams = ["attach", "exec", "proxy", "log", "portforward"];
        Self {
            server,
            labels: Labels::of(&server.catalog(), &info, request.method(), request.headers()),
            audit_id,
            started,
            media: negotiate::error_output(request.headers()),
            is_head: request.method() == Method::HEAD,
            is_long_running: matches!(info.verb.as_str(), "watch" | "proxy")
                || (info.resource_request && streams.contains(&info.subresource.as_str())),
            info,
        }
    }

    fn is_watch(&self) -> bool {
        self.info.resource_request && self.info.verb == "watch"
    }
}

/// APF's outcome for a request.
#[derive(Default)]
struct RequestStats {
    /// FlowSchema and priority level.
    classification: Option<RequestClass>,
    /// Time spent in a queue.
    queued: Duration,
    /// True if APF rejected the request.
    is_dropped: bool,
}

/// Serves one request inside its tracing span.
pub(crate) fn handle(server: &Arc<ServerState>, request: Request<Body>) -> impl Future<Output = Response<Body>> {
    let span = trace::span();
    run(server, request, span.clone()).instrument(span)
}

/// Runs the outer filters, which see every response, including the errors of later filters.
async fn run(server: &Arc<ServerState>, mut request: Request<Body>, span: Span) -> Response<Body> {
    let scope = Scope::new(server, &mut request);
    trace::record_request(&span, &scope.info);
    let retry_mode = retry::begin(&scope, &mut request).await;
    let checked = retry::check(&retry_mode);
    let mut warnings = Vec::new();
    let begun = Instant::now();
    let user = match checked {
        Ok(_) => authentication::authenticate(server, &mut request, &mut warnings).await,
        Err(_) => Ok(identity::anonymous()),
    };
    let audit = Audit::begin(&scope, &user, begun.elapsed(), &request);
    metrics::begin(&scope, &request);

    let is_from_outside = request.extensions().get::<identity::Peer>().is_some();
    if is_from_outside && let Ok(user) = &user {
        pacing::authenticated(user).await;
    }
    let mut stats = RequestStats::default();
    let served = match (checked, user) {
        (Ok(retry_mode), Ok(user)) => {
            trace::record_user(&span, &user);
            let chain = Chain {
                scope: &scope,
                retry_mode,
                audited: audit.as_ref().map(|audit| &audit.event),
            };
            chain.guarded(user, request, &mut stats).await
        }
        (Err(status), _) | (_, Err(status)) => Err(status),
    };

    let mut response = served.unwrap_or_else(|status| respond::error(&status, scope.media));
    respond::add_warnings(response.headers_mut(), &warnings);
    retry::finish(&retry_mode, &mut response);
    if let Some(classification) = &stats.classification {
        classification.mark(response.headers_mut());
    }
    metrics::finish(&scope, &stats, &response);
    trace::record_response(&span, response.status());
    if let Some(audit) = audit {
        audit.event.track_latency("apf-queue-wait", stats.queued);
        audit.finish(&scope, &mut response).await;
    }
    if scope.is_head {
        *response.body_mut() = body::empty();
    }
    response.headers_mut().insert(AUDIT_ID, scope.audit_id);
    response
}

/// The filters after authentication.
struct Chain<'a> {
    scope: &'a Scope<'a>,
    retry_mode: &'a RetryMode,
    audited: Option<&'a Arc<AuditContext>>,
}

impl Chain<'_> {
    /// Runs the remaining filters under the timeout and panic recovery.
    async fn guarded(
        &self,
        user: Identity,
        request: Request<Body>,
        stats: &mut RequestStats,
    ) -> Result<Response<Body>, Status> {
        let limit = timeout::of(self.scope)?;
        let next = Box::pin(self.admitted(user, request, limit, stats));
        let next = recovery::catch_panic(self.scope, self.audited, next);
        let finished = timeout::bound(self.scope, limit, next).await;
        finished.unwrap_or_else(|| {
            *stats = RequestStats::default();
            Ok(timeout::timed_out())
        })
    }

    /// Runs impersonation, APF and authorization, then the handler.
    async fn admitted(
        &self,
        authenticated: Identity,
        mut request: Request<Body>,
        timeout: Duration,
        stats: &mut RequestStats,
    ) -> Result<Response<Body>, Status> {
        let (scope, audited) = (self.scope, self.audited);
        let (server, info) = (scope.server, &scope.info);
        let event: Option<&AuditContext> = audited.map(Arc::as_ref);
        let author = (!matches!(*request.method(), Method::GET | Method::HEAD)).then(|| authenticated.user.clone());
        let user = impersonation::apply(server, info, authenticated, request.headers_mut(), event).await?;
        let limits = flow_control::limits(info, &request);
        let _permit = match max_in_flight::enter(scope, &user, limits) {
            Ok(permit) => permit,
            Err(rejection) => return Ok(rejection),
        };
        // Released when the handler returns, which for a watch is when its stream begins.
        let _seats = match flow_control::enter(scope, &user, limits, timeout, stats).await {
            Ok(seats) => seats,
            Err(rejection) => return Ok(rejection),
        };
        match authorization::request(server, info, &user, audited).await {
            Ok(()) => {}
            Err(authorization::Refused::Forbidden(status)) => return Err(status),
            Err(authorization::Refused::Failed(response)) => return Ok(response),
        }
        let authorized = Authorized {
            server,
            info,
            author: author.map(|name| impersonation::author(&name, &user.user)),
            user,
            retry_mode: self.retry_mode,
            audited,
            deadline: scope.started + timeout,
        };
        metrics::track_long_running(scope, Box::pin(handlers::handle(authorized, request))).await
    }
}
