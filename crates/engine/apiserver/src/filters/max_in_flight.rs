//! Max-in-flight filter, which replaces APF in a server that runs with `--enable-priority-and-fairness=false`.

use engenho_authz::GROUP_MASTERS;
use http::{HeaderValue, Response, StatusCode, header};
use tokio::sync::SemaphorePermit;

use super::Scope;
use crate::authorizer::Identity;
use crate::flowcontrol::Limits;
use crate::protocol::body::Body;
use crate::protocol::respond;

/// Returns the request's permit if it needs one, or the 429 response.
pub(super) fn enter<'a>(
    scope: &Scope<'a>,
    user: &Identity,
    limits: Limits,
) -> Result<Option<SemaphorePermit<'a>>, Response<Body>> {
    let is_mutating = !matches!(scope.info.verb.as_str(), "get" | "list" | "watch");
    let Some(permits) = &scope.server.in_flight[usize::from(is_mutating)] else {
        return Ok(None);
    };
    if scope.is_long_running || matches!(limits, Limits::Internal) {
        return Ok(None);
    }
    match permits.try_acquire() {
        Ok(permit) => Ok(Some(permit)),
        Err(_) if user.in_group(GROUP_MASTERS) => Ok(None),
        Err(_) => {
            let message = "Too many requests, please try again later.";
            let mut response = respond::text_error(StatusCode::TOO_MANY_REQUESTS, message);
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(1_u16));
            Err(response)
        }
    }
}
