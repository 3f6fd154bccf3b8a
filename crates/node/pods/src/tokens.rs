//! Refresh of projected service account tokens after a rotation of the signing key.

use std::sync::Arc;

use engenho_kubelet::KubeletHandle;
use engenho_member::keys::ClusterInfo;
use tokio::sync::watch;

/// Makes the kubelet refresh its pods' tokens whenever the signing key changes. Never returns.
pub(crate) async fn renew_pod_tokens(kubelet: &KubeletHandle, mut info: watch::Receiver<Option<Arc<ClusterInfo>>>) {
    loop {
        if let Some(rotated) = info.borrow_and_update().as_ref().and_then(|info| info.rotated.as_ref()) {
            kubelet.set_token_key(&rotated.token_key_id);
        }
        if info.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
