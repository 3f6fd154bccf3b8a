//! Deprecated items of earlier releases.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_host::warnings::Warnings;
use engenho_member::api::ApiRouter;
use futures_util::future::BoxFuture;
use revoada::Member;

/// Like [`manage`](crate::manage), with a watch outside the member's group.
#[deprecated(since = "0.3.0", note = "use `manage`")]
pub fn run(member: Member, router: Arc<ApiRouter>, dir: PathBuf, warnings: Arc<Warnings>) -> BoxFuture<'static, ()> {
    crate::manage(member, router, Default::default(), dir, warnings)
}
