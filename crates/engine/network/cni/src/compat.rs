//! Deprecated forms of renamed and replaced public items.

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

#[deprecated(since = "0.2.0", note = "renamed to `AttachResult`")]
pub type Attached = crate::AttachResult;
#[deprecated(since = "0.2.0", note = "renamed to `ExternalCni`")]
pub type Foreign = crate::ExternalCni;
#[deprecated(since = "0.2.0", note = "renamed to `CniInstall`")]
pub type Install = crate::CniInstall;
#[deprecated(since = "0.2.0", note = "renamed to `MissingPrerequisite`")]
pub type Missing = crate::MissingPrerequisite;
#[deprecated(since = "0.2.0", note = "renamed to `VxlanOptions`")]
pub type Tunnel = crate::VxlanOptions;

impl crate::Network {
    #[deprecated(since = "0.3.0", note = "use `run_until`")]
    pub fn run(&self, client: kube::Client, cancel: CancellationToken) -> BoxFuture<'_, ()> {
        self.run_until(client.into(), cancel)
    }
}
