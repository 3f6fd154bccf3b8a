//! The result of the last restore drill, as a finding.

use std::sync::Arc;

use engenho_restore_drill::record;

use super::{Context, ControlPlane};

pub(crate) fn start(cx: &Context<'_>, control_plane: &ControlPlane) {
    let local = Arc::downgrade(&control_plane.local);
    let last = move || {
        let stored = local.upgrade()?.server()?.storage().get(&record::key()).ok()??;
        record::finding(&stored.bytes)
    };
    cx.findings.add_check(move || Vec::from_iter(last()));
}
