//! The RequestHeaderModifier and ResponseHeaderModifier filters.

use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::proxy::{claims, headers};
use crate::tables::filter::Changes;

/// Applies the changes to a request. A header that is set or removed cannot pass in another spelling.
pub(crate) fn apply_to_request(changes: &Changes, headers: &mut HeaderMap) {
    let hops = headers.get(headers::HOPS).cloned();
    let names = changes.remove.iter().chain(changes.set.iter().map(|(name, _)| name));
    for name in names.filter(|name| **name != CONTENT_LENGTH) {
        claims::remove_spellings(headers, name);
    }
    apply(changes, headers);
    if let Some(hops) = hops {
        headers.insert(headers::HOPS, hops);
    }
}

/// Replaces a request's header in all spellings, unless it frames the message. An empty value removes it.
pub(crate) fn replace(headers: &mut HeaderMap, name: &HeaderName, value: Option<HeaderValue>) {
    let is_kept = |kept: HeaderName| claims::is_same(name.as_str(), kept.as_str());
    if is_kept(CONTENT_LENGTH) || is_kept(headers::HOPS) || headers::is_hop_by_hop(name) {
        return;
    }
    claims::remove_spellings(headers, name);
    if let Some(value) = value.filter(|value| !value.is_empty()) {
        headers.insert(name, value);
    }
}

/// Applies the changes, except to the headers that frame the message.
pub(crate) fn apply(changes: &Changes, headers: &mut HeaderMap) {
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
