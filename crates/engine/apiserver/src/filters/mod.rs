//! The filter chain that every request passes before it reaches a handler.
//!
//! In order: retry, authentication, audit, timeout, panic recovery, impersonation, flow control, authorization.

mod audit;
mod authentication;
mod authorization;
mod flow_control;
mod impersonation;
mod metrics;
mod recovery;
mod retry;
mod timeout;

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, Request, Response};
use tokio::time::Instant;

use self::audit::Audit;
use crate::audit::Audited;
use crate::authorizer::Identity;
use crate::base::random;
use crate::context::ServerState;
use crate::fairness::Place;
use crate::handlers::{self, Authorized};
use crate::metrics::Labels;
use crate::protocol::body::{self, Body};
use crate::protocol::negotiate::{self, Media};
use crate::protocol::request::RequestInfo;
use crate::protocol::status::Status;
use crate::protocol::{identity, respond};
use crate::storage::repeat::Course;

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Request attributes shared by all filters.
struct Scope<'a> {
    server: &'a Arc<ServerState>,
    info: RequestInfo,
    labels: Labels,
    audit_id: HeaderValue,
    started: Instant,
    /// Encoding of error responses.
    media: Media,
    is_head: bool,
    /// Long-running requests (watch, exec, logs, proxy) have no timeout and hold no seat once they stream.
    is_long_running: bool,
}

impl<'a> Scope<'a> {
    /// Decodes the request and gives it an audit ID, which goes with it to webhooks and aggregated API servers.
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
            media: negotiate::plain_output(request.headers(), true).unwrap_or(Media::Json),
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

/// Flow control's outcome for a request.
#[derive(Default)]
struct RequestStats {
    /// Its FlowSchema and priority level.
    place: Option<Place>,
    /// Time spent in a queue.
    queued: Duration,
    /// True if it was rejected.
    is_dropped: bool,
}

/// Serves one request. The filters here see every response, also those of the filters after them.
pub(crate) async fn handle(server: &Arc<ServerState>, mut request: Request<Body>) -> Response<Body> {
    let scope = Scope::new(server, &mut request);
    let course = retry::begin(&scope, &mut request).await;
    let checked = retry::check(&course);
    let mut warnings = Vec::new();
    let user = match checked {
        Ok(_) => authentication::authenticate(server, &mut request, &mut warnings).await,
        Err(_) => Ok(identity::anonymous()),
    };
    let audit = Audit::begin(&scope, &user, &request);
    metrics::begin(&scope, &request);

    let mut stats = RequestStats::default();
    let served = match (checked, user) {
        (Ok(course), Ok(user)) => {
            let chain = Chain {
                scope: &scope,
                course,
                audited: audit.as_ref().map(|audit| &audit.event),
            };
            chain.guarded(user, request, &mut stats).await
        }
        (Err(status), _) | (_, Err(status)) => Err(status),
    };

    let mut response = served.unwrap_or_else(|status| respond::error(&status, scope.media));
    respond::add_warnings(response.headers_mut(), &warnings);
    retry::finish(&course, &mut response);
    if let Some(place) = &stats.place {
        place.mark(response.headers_mut());
    }
    metrics::finish(&scope, &stats, &response);
    if let Some(audit) = audit {
        audit.finish(&scope, &mut response).await;
    }
    if scope.is_head {
        *response.body_mut() = body::empty();
    }
    response.headers_mut().insert(AUDIT_ID, scope.audit_id);
    response
}

/// The filters of an authenticated request.
struct Chain<'a> {
    scope: &'a Scope<'a>,
    course: &'a Course,
    audited: Option<&'a Arc<Audited>>,
}

impl Chain<'_> {
    /// Timeout and panic recovery, around the remaining filters.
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

    /// Impersonation, flow control and authorization, then the handler.
    async fn admitted(
        &self,
        authenticated: Identity,
        mut request: Request<Body>,
        timeout: Duration,
        stats: &mut RequestStats,
    ) -> Result<Response<Body>, Status> {
        let (scope, audited) = (self.scope, self.audited);
        let (server, info) = (scope.server, &scope.info);
        let user = impersonation::apply(server, authenticated.clone(), request.headers_mut()).await?;
        if let Some(audited) = audited.filter(|_| user != authenticated) {
            audited.impersonated(&user);
        }
        let limits = flow_control::limits(info, &request);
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
            user,
            course: self.course,
            audited,
            deadline: scope.started + timeout,
        };
        metrics::track_long_running(scope, Box::pin(handlers::handle(authorized, request))).await
    }
}
