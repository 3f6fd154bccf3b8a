//! Headers with which members move a linearizable read off a lagging replica.
//!
//! A replica may be in contact with the cluster and still be unable to catch up, for example while it is being removed
//! and has not been notified. It must not serve a linearizable read, although there is a quorum. It responds with
//! `x-engenho-behind`, and the member that holds the request tries the next replica. If no replica can serve the read,
//! the first one is tried again with `x-engenho-take-stale` and serves its local state with a stale-read warning.

use http::{HeaderMap, HeaderName, HeaderValue};

/// Response header: the replica may be behind and did not serve the read. Starts with [`crate::identity::PREFIX`].
const BEHIND: HeaderName = HeaderName::from_static("x-engenho-behind");

/// Request header: a stale read is acceptable. Starts with [`crate::identity::PREFIX`], so the listener strips it from
/// client requests.
const TAKE_STALE: HeaderName = HeaderName::from_static("x-engenho-take-stale");

/// Marks a response as coming from a lagging replica.
pub(crate) fn mark(headers: &mut HeaderMap) {
    headers.insert(BEHIND, HeaderValue::from_static("1"));
}

/// Removes the lagging-replica marker from a response, and returns whether it was set.
pub fn take_behind(headers: &mut HeaderMap) -> bool {
    headers.remove(BEHIND).is_some()
}

/// Marks a request as accepting a stale read.
pub fn allow_stale(headers: &mut HeaderMap) {
    headers.insert(TAKE_STALE, HeaderValue::from_static("1"));
}

/// Returns whether a request accepts a stale read.
pub fn allows_stale(headers: &HeaderMap) -> bool {
    headers.contains_key(TAKE_STALE)
}
