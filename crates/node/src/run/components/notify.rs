//! Start of the notifier, which follows the settings `notify` and `heartbeat`.

use std::sync::Arc;

use engenho_apiserver::Identity;
use engenho_member::api::{ApiRouter, MeshApi};
use engenho_notify::{Notifier, NotifierSetup, Targets};

use super::{Context, ControlPlane};
use crate::run::calls::MeshCallHandler;

/// Starts the notifier. Only its Events need an API server, so it also runs on a member that starts without a quorum.
pub(crate) fn start(cx: &Context<'_>, control_plane: &ControlPlane, calls: &MeshCallHandler) -> Arc<Notifier> {
    let mesh = Arc::new(MeshApi::new(cx.member.clone()));
    let router = Arc::new(ApiRouter::new(Arc::clone(&control_plane.local), mesh));
    let api = router.client(Identity {
        user: "system:engenho:findings".into(),
        groups: vec!["system:masters".into()],
        ..Identity::default()
    });
    let notifier = Arc::new(Notifier::new(NotifierSetup {
        member: cx.member.clone(),
        name: cx.name.to_owned(),
        data_dir: cx.data_dir.path().to_owned(),
        announcer: Arc::clone(&cx.host.announcer),
        findings: Arc::clone(&cx.findings),
        api,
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
