//! Emulation of etcd's limit on the size of a write, so that tests on envtest meet the errors of other clusters.

use crate::base::object::Encoded;
use crate::context::Context;
use crate::protocol::negotiate;
use crate::protocol::status::Status;
use crate::storage::parse_stored;

/// The limit of kube-apiserver's etcd client, which applies before etcd's own.
const CLIENT_BYTES_MAX: usize = 2 << 20;
/// The built-in groups that kube-apiserver stores as JSON.
const JSON_GROUPS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];

/// Returns the error that kube-apiserver reports if etcd refuses the object, or `None` if it fits or there is no limit.
pub(super) fn refusal(context: &Context, encoded: &Encoded) -> Option<Status> {
    let bytes_max = context.server.deps.options.etcd_request_bytes_max?;
    // Protobuf is about as large as JSON, or smaller.
    if encoded.bytes.len() < bytes_max.min(CLIENT_BYTES_MAX) / 2 {
        return None;
    }
    let bytes = protobuf_bytes(context, encoded).unwrap_or(encoded.bytes.len());
    if bytes > CLIENT_BYTES_MAX {
        return Some(Status::untyped(format!(
            "rpc error: code = ResourceExhausted desc = trying to send message larger than max ({bytes} vs. \
             {CLIENT_BYTES_MAX})"
        )));
    }
    (bytes > bytes_max).then(|| Status::untyped("etcdserver: request is too large"))
}

/// Returns the size of an object that kube-apiserver would store as protobuf.
fn protobuf_bytes(context: &Context, encoded: &Encoded) -> Option<usize> {
    if context.resource.is_custom() || JSON_GROUPS.contains(&&*context.resource.group) {
        return None;
    }
    let object = parse_stored(&encoded.bytes).ok()?;
    Some(context.server.protobuf().encode(&object).ok()?.len())
}

/// Returns whether a refused write is repeated without managedFields. Server-side apply cannot do without them.
pub(super) fn may_drop_managed_fields(context: &Context) -> bool {
    !negotiate::content_type(&context.headers).starts_with("application/apply-patch")
}
