//! Warning for owner references in aggregated APIs, whose objects the garbage collector does not see.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::Response;
use http_body_util::BodyExt as _;

use crate::protocol::body::{self, Body};
use crate::protocol::request::RequestInfo;
use crate::protocol::respond;

/// The field's name, which is the same in JSON, YAML, CBOR and all patches.
const FIELD: &[u8] = b"ownerReferences";
const WARNING: &str = "metadata.ownerReferences has no effect in an aggregated API: the garbage collector does not \
                       delete this object with its owners; delete it explicitly";

/// Search for owner references in a request body, while it streams to the backend.
#[derive(Default)]
pub(super) struct OwnerScan(Arc<AtomicBool>);

impl OwnerScan {
    /// Starts to scan the body, if the request writes an object.
    pub(crate) fn start(info: &RequestInfo, sent: &mut Body) -> Self {
        let scan = Self::default();
        if !matches!(info.verb.as_str(), "create" | "update" | "patch") || !info.subresource.is_empty() {
            return scan;
        }
        let found = scan.0.clone();
        let mut window = Vec::new();
        *sent = body::boxed(std::mem::take(sent).map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                // The name can span frames.
                window.drain(..window.len().saturating_sub(FIELD.len()));
                window.extend_from_slice(data);
                found.fetch_or(memchr::memmem::find(&window, FIELD).is_some(), Ordering::Relaxed);
            }
            frame
        }));
        scan
    }

    /// Adds the warning to the response of a successful write with owner references.
    pub(crate) fn warn(&self, response: &mut Response<Body>) {
        if response.status().is_success() && self.0.load(Ordering::Relaxed) {
            respond::add_warnings(response.headers_mut(), &[WARNING.to_owned()]);
        }
    }
}
