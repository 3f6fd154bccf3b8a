//! Sends a request to a backend, with timeouts and retries.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_gateway_config::{NextUpstream, Retry, Timeouts};
use http::header::{CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::Body;
use hyper::body::Incoming;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout_at};

use super::body::{Download, Progress, Upload};
use super::headers;
use super::pool::{Dialer, Lease, Pool, Sender};
use super::repeats::{Ending, Repeats};
use super::reply::Refusal;
use crate::attempts::Attempts;
use crate::liveness::CHECK_INTERVAL;
use crate::tables::backend::Backend;
use crate::tables::external::{External, Fault, Resolved};
use crate::tls;

/// Default time to wait for a response while no part of the request moves.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest body that is kept in memory for a retry. Requests with a larger one are not retried.
const RETRY_BODY_BYTES_MAX: usize = 64 * 1024;
/// Bodies that are kept without a retry policy. Further ones are streamed.
static KEPT_BODIES: Semaphore = Semaphore::const_new(1_024);
const RETRIES_MAX: u32 = 10;
/// Times that a request may leave for an external name, which can lead back to the gateway.
const HOPS_MAX: u16 = 3;

/// One request to a backend, with all its attempts.
pub(crate) struct Call<'a> {
    pub pool: &'a Arc<Pool>,
    pub backend: &'a Backend,
    pub dialer: Dialer,
    pub timeouts: Timeouts,
    pub retry: Option<&'a Retry>,
    pub next_upstream: &'a NextUpstream,
    /// The affinity id of the endpoint to try first.
    pub preferred: Option<String>,
    /// The endpoint of the last attempt.
    pub endpoint: Option<SocketAddr>,
}

/// The settings of one attempt.
struct Attempt {
    endpoint: SocketAddr,
    end: Option<Instant>,
    /// True if the request must stay intact.
    is_kept: bool,
    /// True if it needs a new connection.
    is_fresh: bool,
}

/// A failed attempt.
struct Failure {
    refusal: Refusal,
    ending: Ending,
    /// True if a connection from the pool was closed before any response.
    was_stale: bool,
}

impl Failure {
    fn of_connection(error: &dyn std::error::Error, ending: Ending, was_stale: bool) -> Self {
        Self {
            refusal: Refusal::new(StatusCode::BAD_GATEWAY, "the connection to the backend failed").because(error),
            ending,
            was_stale,
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self {
            ending: match refusal.status() {
                StatusCode::GATEWAY_TIMEOUT => Ending::Timeout,
                _ => Ending::Error,
            },
            refusal,
            was_stale: false,
        }
    }
}

fn timed_out() -> Refusal {
    Refusal::new(StatusCode::GATEWAY_TIMEOUT, "the backend did not respond in time")
}

fn deadline(ms: u64) -> Option<Instant> {
    after((ms > 0).then(Instant::now)?, ms)
}

fn after(start: Instant, ms: u64) -> Option<Instant> {
    start.checked_add(Duration::from_millis(ms)).filter(|_| ms > 0)
}

fn earliest(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}

impl Call<'_> {
    /// Sends a request whose target is in origin form, and may leave it empty.
    ///
    /// Any request tries further endpoints if it could not be sent. One whose body is in memory is also repeated as
    /// `next_upstream` says. The rule's retry policy applies to all other failures.
    pub(crate) async fn send(&mut self, request: &mut Request<Upload>) -> Result<Response<Download>, Refusal> {
        let end = deadline(self.timeouts.request_ms);
        self.set_protocol(request)?;
        let progress = request.body().progress();
        let is_worth_keeping = progress.is_some() && Repeats::new(self.next_upstream, request.method()).may_resend();
        let permit = is_worth_keeping.then(|| permit_to_keep(request)).flatten();
        if permit.is_some() || self.retry.is_some() && progress.is_some() {
            let buffering = Box::pin(request.body_mut().buffer(RETRY_BODY_BYTES_MAX));
            self.wait(buffering, end, progress.as_deref(), None)
                .await?
                .map_err(|_| client_fault(progress.as_deref()).unwrap_or_else(timed_out))?;
        }
        let mut resolved: Option<Arc<Resolved>> = None;
        if let Some(external) = &self.backend.external {
            count_hop(request.headers_mut())?;
            if let Some(mark) = &*external.perimeter.mark.load() {
                request.headers_mut().insert(headers::VIA, HeaderValue::clone(mark));
                request
                    .headers_mut()
                    .append(headers::CDN_LOOP, HeaderValue::clone(mark));
            }
            let found = self.wait(Box::pin(resolve(external)), end, None, None).await??;
            if found.outside.is_empty() {
                external.set_fault(Some(Fault::Refused));
                return Err(Refusal::new(
                    StatusCode::BAD_GATEWAY,
                    "the outside name leads into the cluster or to a reserved address; name a Service instead",
                ));
            }
            resolved = Some(found);
        }
        let backend: &Backend = resolved.as_ref().map_or(self.backend, |found| &found.outside);
        let mut attempts = Attempts::new(backend, self.preferred.as_deref(), &self.pool.avoided)
            .ok_or_else(|| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the backend has no ready endpoints"))?;
        let mut endpoint = attempts.first();
        let mut retries = self.retry.map_or(0, |retry| retry.attempts.min(RETRIES_MAX));
        let mut repeats = Repeats::new(self.next_upstream, request.method());
        let mut is_fresh = false;
        loop {
            let is_kept = (retries > 0 || repeats.may_resend()) && request.body().is_in_memory();
            let mut attempt = Attempt {
                endpoint,
                end: earliest(end, deadline(self.timeouts.attempt_ms)),
                is_kept,
                is_fresh,
            };
            let is_repeat = {
                let result = self
                    .attempt(request, &mut attempt, &mut attempts, &repeats, &progress)
                    .await;
                self.endpoint = Some(attempt.endpoint);
                let ending = match &result {
                    Ok((response, _)) => Ending::Status(response.status()),
                    Err(failure) => failure.ending,
                };
                let is_possible = (is_kept || ending == Ending::Unsent) && end.is_none_or(|end| Instant::now() < end);
                let is_repeat = is_possible && repeats.take(ending);
                let is_retried = is_possible && retries > 0;
                let is_listed =
                    |status: StatusCode| self.retry.is_some_and(|retry| retry.codes.contains(&status.as_u16()));
                match result {
                    Ok((response, _)) if is_repeat || is_retried && is_listed(response.status()) => {}
                    Ok((response, lease)) => return Ok(download(response, lease, attempt.end)),
                    Err(failure) if is_repeat || is_retried => is_fresh |= failure.was_stale,
                    Err(failure) => return Err(client_fault(progress.as_deref()).unwrap_or(failure.refusal)),
                }
                is_repeat
            };
            if !is_repeat {
                retries -= 1;
                let backoff = Duration::from_millis(self.retry.map_or(0, |retry| retry.backoff_ms));
                sleep(end.map_or(backoff, |end| {
                    backoff.min(end.saturating_duration_since(Instant::now()))
                }))
                .await;
            }
            endpoint = attempts.advance();
        }
    }

    /// Gives the request the target and framing of the backend's HTTP version.
    fn set_protocol(&self, request: &mut Request<Upload>) -> Result<(), Refusal> {
        if !self.dialer.http2 {
            *request.version_mut() = Version::HTTP_11;
            // hyper would otherwise drop a body of unknown length from a GET.
            if !request.body().is_end_stream() && !request.headers().contains_key(CONTENT_LENGTH) {
                request
                    .headers_mut()
                    .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
            return Ok(());
        }
        let mut target = std::mem::take(request.uri_mut()).into_parts();
        let host = request.headers_mut().remove(HOST);
        target.authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        target.scheme = Some(if self.dialer.tls.is_some() {
            Scheme::HTTPS
        } else {
            Scheme::HTTP
        });
        *request.uri_mut() =
            Uri::from_parts(target).map_err(|_| Refusal::new(StatusCode::BAD_REQUEST, "the Host header is invalid"))?;
        *request.version_mut() = Version::HTTP_2;
        Ok(())
    }

    /// Sends the request once. It stays intact if it is kept, or if none of it was sent.
    async fn attempt(
        &self,
        request: &mut Request<Upload>,
        attempt: &mut Attempt,
        attempts: &mut Attempts<'_>,
        repeats: &Repeats<'_>,
        progress: &Option<Arc<Progress>>,
    ) -> Result<(Response<Option<Incoming>>, Lease), Failure> {
        let is_http2 = self.dialer.http2;
        let is_direct = !is_http2 && request.body().is_end_stream() && !request.headers().contains_key(UPGRADE);
        let mut lease = {
            let leasing = pin!(self.lease(attempts, attempt.endpoint, is_direct, attempt.is_fresh));
            let (endpoint, leased) = self.wait(leasing, attempt.end, progress.as_deref(), None).await?;
            attempt.endpoint = endpoint;
            if let (Err(error), Some(external)) = (&leased, &self.backend.external)
                && tls::is_untrusted(error)
            {
                external.set_fault(Some(Fault::Untrusted));
            }
            leased.map_err(|error| Failure::of_connection(&error, Ending::Unsent, false))?
        };
        lease.upload.clone_from(progress);
        let response = {
            // A shared connection stays open, and could deliver a write after its repetition and after later writes.
            let may_leave =
                attempt.is_kept && repeats.allows(Ending::Error) && (!is_http2 || request.method().is_safe());
            let leaves = || {
                let leaves = attempts.should_leave(attempt.endpoint, &lease.link) && repeats.allows(Ending::Error);
                if leaves && !is_http2 {
                    lease.link.abort();
                }
                leaves
            };
            let sending = pin!(exchange(&mut lease.sender, request, attempt.is_kept, lease.is_reused));
            let leaves: Option<&(dyn Fn() -> bool + Sync)> = if may_leave { Some(&leaves) } else { None };
            self.wait(sending, attempt.end, progress.as_deref(), leaves).await??
        };
        Ok((response, lease))
    }

    /// Returns a connection to `endpoint`, or to another one that answers sooner.
    async fn lease(
        &self,
        attempts: &mut Attempts<'_>,
        endpoint: SocketAddr,
        is_direct: bool,
        is_fresh: bool,
    ) -> (SocketAddr, io::Result<Lease>) {
        if !is_fresh && let Some(lease) = self.pool.reuse(&self.dialer, endpoint, is_direct).await {
            return (endpoint, Ok(lease));
        }
        // Boxed, because most requests need no new connection.
        Box::pin(attempts.connect(endpoint, |to| self.pool.lease(&self.dialer, to, is_direct, is_fresh))).await
    }

    /// Waits for `work` until `end`, until the request's body has not moved for the send or idle timeout, or until
    /// `leaves` returns true.
    async fn wait<F: Future + Unpin>(
        &self,
        mut work: F,
        end: Option<Instant>,
        progress: Option<&Progress>,
        leaves: Option<&(dyn Fn() -> bool + Sync)>,
    ) -> Result<F::Output, Refusal> {
        let default_ms = IDLE_TIMEOUT.as_millis() as u64;
        let idle_ms = self.timeouts.idle_ms.unwrap_or(default_ms);
        let started = Instant::now();
        let mut now = started;
        loop {
            let sending = progress.filter(|progress| !progress.has_ended.load(Ordering::Relaxed));
            let (limit_ms, recheck) = match sending.zip(self.dialer.send_ms) {
                Some((progress, send_ms)) => {
                    let awaits_client = progress.awaits_client.load(Ordering::Relaxed);
                    let limit_ms = if awaits_client {
                        send_ms.max(default_ms)
                    } else {
                        send_ms
                    };
                    // A shorter timeout may begin to apply meanwhile.
                    (limit_ms, earliest(after(now, send_ms), after(now, idle_ms)))
                }
                None => (idle_ms, None),
            };
            let moved_at = progress.and_then(|progress| *progress.moved_at.lock());
            let expiry = earliest(end, after(moved_at.unwrap_or(started).max(started), limit_ms));
            if expiry.is_some_and(|expiry| expiry <= now) {
                return Err(timed_out());
            }
            let recheck = earliest(recheck, leaves.map(|_| now + CHECK_INTERVAL));
            let Some(check) = earliest(expiry, recheck) else {
                return Ok(work.await);
            };
            if let Ok(output) = timeout_at(check, &mut work).await {
                return Ok(output);
            }
            if leaves.is_some_and(|leaves| leaves()) {
                return Err(Refusal::new(
                    StatusCode::BAD_GATEWAY,
                    "the backend has stopped answering",
                ));
            }
            now = Instant::now();
        }
    }
}

/// Sends a request on a connection, and returns the head of its response.
async fn exchange(
    sender: &mut Sender,
    request: &mut Request<Upload>,
    is_kept: bool,
    is_reused: bool,
) -> Result<Response<Option<Incoming>>, Failure> {
    // Boxed, because these futures have room for a whole request, which a direct one does not need.
    let sent = match sender {
        Sender::Http1(sender) => Box::pin(sender.try_send_request(take(request, is_kept))).await,
        Sender::Http2(sender, _) => Box::pin(sender.try_send_request(take(request, is_kept))).await,
        Sender::Direct(connection) => {
            return match connection.send(request).await {
                Ok(response) => Ok(response.map(|()| None)),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    Err(Failure::of_connection(&error, Ending::InvalidHeader, is_reused))
                }
                Err(error) => Err(Failure::of_connection(&error, Ending::Error, is_reused)),
            };
        }
    };
    match sent {
        Ok(response) => Ok(response.map(Some)),
        Err(mut error) => {
            let is_unsent = error.take_message().map(|unsent| *request = unsent).is_some();
            let error = error.into_error();
            let ending = match (is_unsent, error.is_parse()) {
                (true, _) => Ending::Unsent,
                (false, true) => Ending::InvalidHeader,
                (false, false) => Ending::Error,
            };
            Err(Failure::of_connection(&error, ending, is_reused))
        }
    }
}

/// Returns a permit to keep the body of a request in memory, if its declared length is small.
fn permit_to_keep(request: &Request<Upload>) -> Option<SemaphorePermit<'static>> {
    if request.headers().contains_key(EXPECT) {
        return None;
    }
    let length: usize = request.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()?;
    (length < RETRY_BODY_BYTES_MAX).then(|| KEPT_BODIES.try_acquire().ok())?
}

/// Looks up the name of a server outside the cluster.
pub(crate) async fn resolve(external: &Arc<External>) -> Result<Arc<Resolved>, Refusal> {
    let found = Arc::clone(external).resolve().await;
    found.map_err(|error| {
        external.set_fault(Some(Fault::Unresolved));
        Refusal::new(StatusCode::BAD_GATEWAY, "the backend's name has no usable address").because(&error)
    })
}

fn count_hop(request: &mut HeaderMap) -> Result<(), Refusal> {
    let hops = request
        .get(headers::HOPS)
        .and_then(|hops| hops.to_str().ok()?.parse::<u16>().ok())
        .unwrap_or(0);
    if hops >= HOPS_MAX {
        return Err(Refusal::new(
            StatusCode::LOOP_DETECTED,
            "the backend's name leads back to the gateway",
        ));
    }
    request.insert(headers::HOPS, HeaderValue::from(hops + 1));
    Ok(())
}

/// Returns the response for a request that failed because of its own body.
fn client_fault(progress: Option<&Progress>) -> Option<Refusal> {
    let progress = progress?;
    if progress.is_too_large.load(Ordering::Relaxed) {
        return Some(Refusal::too_large());
    }
    let has_failed = progress.has_failed.load(Ordering::Relaxed);
    has_failed.then(|| Refusal::new(StatusCode::BAD_REQUEST, "the request's body is invalid"))
}

/// Takes a request. With `is_kept`, one whose body is in memory is copied instead.
fn take(request: &mut Request<Upload>, is_kept: bool) -> Request<Upload> {
    match is_kept.then(|| request.body().try_clone()).flatten() {
        Some(body) => with_body(request, body),
        None => std::mem::take(request),
    }
}

/// Returns a request with the same head.
pub(crate) fn with_body(request: &Request<Upload>, body: Upload) -> Request<Upload> {
    let mut copy = Request::new(body);
    (*copy.method_mut(), *copy.uri_mut()) = (request.method().clone(), request.uri().clone());
    (*copy.version_mut(), *copy.headers_mut()) = (request.version(), request.headers().clone());
    copy
}

fn download(response: Response<Option<Incoming>>, lease: Lease, end: Option<Instant>) -> Response<Download> {
    let is_switching = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let mut response = response.map(|body| Download::proxied(body, (!is_switching).then_some(lease)));
    if !is_switching {
        headers::clean_response(response.headers_mut());
        response.body_mut().end_by(end);
    }
    *response.version_mut() = Version::HTTP_11;
    response
}
