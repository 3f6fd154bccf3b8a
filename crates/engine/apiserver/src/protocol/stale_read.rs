//! The header with which members move a linearizable read off a lagging replica.
//!
//! A replica may be unable to catch up although there is a quorum: while it is cut off, or is being removed and has not
//! been notified. It responds with 503 and `x-engenho-behind`, and the member that holds the request tries the next
//! replica. If none serves the read, it fails.

use http::{HeaderMap, HeaderName, HeaderValue};

/// Response header: the replica may be behind and did not serve the read. Starts with [`crate::identity::PREFIX`].
const BEHIND: HeaderName = HeaderName::from_static("x-engenho-behind");

/// Marks a response as coming from a lagging replica.
pub(crate) fn mark(headers: &mut HeaderMap) {
    headers.insert(BEHIND, HeaderValue::from_static("1"));
}

/// Removes the lagging-replica marker from a response, and returns whether it was set.
pub fn take_behind(headers: &mut HeaderMap) -> bool {
    headers.remove(BEHIND).is_some()
}
