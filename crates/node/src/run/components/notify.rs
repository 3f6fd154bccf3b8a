//! Start of the notifier, which follows the settings `notify` and `heartbeat`.

use std::sync::Arc;

use engenho_notify::{Notifier, NotifierSetup, Targets};

use super::Context;
use crate::run::calls::MeshCallHandler;

/// Starts the notifier. It needs no API server, so it also runs on a member that starts without a quorum.
pub(crate) fn start(cx: &Context<'_>, calls: &MeshCallHandler) -> Arc<Notifier> {
    let notifier = Arc::new(Notifier::new(NotifierSetup {
        member: cx.member.clone(),
        name: cx.name.to_owned(),
        data_dir: cx.data_dir.path().to_owned(),
        announcer: Arc::clone(&cx.host.announcer),
        findings: Arc::clone(&cx.findings),
    }));
    calls.notifier.get_or_init(|| Arc::clone(&notifier));
    cx.supervise("notifier", Arc::clone(&notifier).run());

    let configured = Arc::clone(&notifier);
    let mut changes = cx.settings.loaded.subscribe();
    let follow = async move {
        loop {
            let loaded = changes.borrow_and_update().clone();
            // Both were validated when they were set.
            configured.configure(Targets {
                notify: loaded.text("notify").and_then(|text| text.parse().ok()),
                heartbeat: loaded.text("heartbeat").and_then(|text| text.parse().ok()),
            });
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    cx.supervise("notification settings", Box::pin(follow));
    notifier
}
