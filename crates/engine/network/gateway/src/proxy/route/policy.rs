//! Enforcement of a route's traffic policy: rate limit, circuit breaker, timeout and retries.

use std::time::Instant;

use http::header::RETRY_AFTER;
use http::{Method, Response, StatusCode};

use crate::proxy::body::Download;
use crate::proxy::reply::{Refusal, Reply};
use crate::proxy::upstream::Call;
use crate::tables::policy::{Admitted, Policy, Rejected};

/// A request that the rate limit and the circuit breaker have let pass.
pub(crate) struct Admission<'a> {
    policy: &'a Policy,
    admitted: Admitted,
}

/// Counts a request against the policy.
pub(crate) fn admit(policy: &Policy) -> Result<Admission<'_>, Refusal> {
    let admitted = policy.admit(Instant::now()).map_err(refusal)?;
    Ok(Admission { policy, admitted })
}

fn refusal(rejected: Rejected) -> Refusal {
    let (status, text, wait) = match rejected {
        Rejected::RateLimit(wait) => (StatusCode::TOO_MANY_REQUESTS, "the rate limit is exceeded", wait),
        Rejected::OpenBreaker(wait) => (StatusCode::SERVICE_UNAVAILABLE, "the circuit breaker is open", wait),
    };
    let reply = Reply::new(status, text).with_header(RETRY_AFTER, (wait.as_secs() + 1).into());
    Refusal { reply, cause: None }
}

impl<'a> Admission<'a> {
    /// Overrides the rule's timeouts, and its retries if the method is idempotent.
    pub(crate) fn configure(&self, call: &mut Call<'a>, method: &Method) {
        let policy = self.policy;
        call.timeouts = policy.timeouts(call.timeouts);
        call.retry = policy.retry.as_ref().filter(|_| method.is_idempotent()).or(call.retry);
    }

    /// Reports the result of the call to the circuit breaker.
    pub(crate) fn record(self, sent: &Result<Response<Download>, Refusal>) {
        let status = sent.as_ref().map_or_else(Refusal::status, Response::status);
        self.policy
            .record(self.admitted, status.is_server_error(), Instant::now());
    }
}
