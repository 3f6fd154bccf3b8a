//! The RequestHeaderModifier and ResponseHeaderModifier filters.

use http::HeaderMap;
use http::header::CONTENT_LENGTH;

use crate::proxy::{claims, headers};
use crate::tables::filter::Changes;

/// Applies the changes to a request. A header that is set or removed cannot pass in another spelling.
pub fn apply_to_request(changes: &Changes, headers: &mut HeaderMap) {
    let names = changes.remove.iter().chain(changes.set.iter().map(|(name, _)| name));
    for name in names.filter(|name| **name != CONTENT_LENGTH) {
        claims::remove_spellings(headers, name);
    }
    apply(changes, headers);
}

/// Applies the changes, except to the headers that frame the message.
pub fn apply(changes: &Changes, headers: &mut HeaderMap) {
    let length = headers.get(CONTENT_LENGTH).cloned();
    for name in &changes.remove {
        headers.remove(name);
    }
    for (name, value) in &changes.set {
        headers.insert(name, value.clone());
    }
    for (name, value) in &changes.add {
        headers.append(name, value.clone());
    }
    let te = headers.get(http::header::TE).filter(|te| *te == "trailers").cloned();
    headers::remove_hop_by_hop(headers);
    headers.remove(CONTENT_LENGTH);
    headers.extend(length.map(|length| (CONTENT_LENGTH, length)));
    headers.extend(te.map(|te| (http::header::TE, te)));
}
