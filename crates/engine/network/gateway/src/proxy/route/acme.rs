//! Responses to ACME HTTP-01 challenges (RFC 8555, section 8.3).

use http::StatusCode;

use crate::proxy::reply::Reply;
use crate::tables::{Frontend, Tables};

const PREFIX: &str = "/.well-known/acme-challenge/";

/// Answers a pending challenge of this frontend's Gateway. Other tokens are left to the routes.
pub(crate) fn answer(tables: &Tables, frontend: &Frontend, path: &str) -> Option<Reply> {
    let token = path.strip_prefix(PREFIX)?;
    let response = tables.challenges.get(&(frontend.gateway.clone(), token.to_owned()))?;
    Some(Reply::new(StatusCode::OK, response.clone()))
}
