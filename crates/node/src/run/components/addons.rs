//! Start of the add-on manager, which applies the manifests in `DATA_DIR/addons`.

use std::sync::Arc;

use super::{Context, Endpoint};

/// Starts the add-on manager.
pub(crate) fn start(cx: &Context<'_>, endpoint: &Endpoint) {
    let (router, findings) = (Arc::clone(&endpoint.router), Arc::clone(&cx.findings));
    let task = engenho_addons::manage(
        cx.member.clone(),
        router,
        cx.kubelet.watches().clone(),
        cx.data_dir.join(foundation::paths::ADDONS_DIR),
        findings,
    );
    cx.supervise("add-ons", task);
}
