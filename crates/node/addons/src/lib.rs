//! Add-on manager. Manifests in `DATA_DIR/addons` are stored in the cluster, copied to the directories of the other
//! replicas, applied by the leader, and pruned when their file is removed.

mod apply;
mod folder;
mod manifest;
mod secret;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_apiserver::{Identity, body, send_as};
use engenho_host::warnings::Warnings;
use engenho_member::api::ApiRouter;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::runtime::{WatchStreamExt, watcher};
use revoada::Member;
use tokio::time::Instant;

use self::folder::Folder;

/// Polling interval of the directory. Two consecutive listings must agree, so that half-written files are not applied.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
const RECONCILE_DEADLINE: Duration = Duration::from_secs(600);

/// Returns the task that synchronises and applies the add-ons in `dir`. The task never ends.
pub fn run(member: Member, router: Arc<ApiRouter>, dir: PathBuf, warnings: Arc<Warnings>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // Create the directory only so that users find it. A missing directory counts as empty.
        let _ = std::fs::create_dir(&dir);
        let (client, folder) = (client(Arc::clone(&router)), Folder(dir));
        let secrets: Api<Secret> = Api::namespaced(client.clone(), "kube-system");
        // The watch is only a trigger: each reconcile reads the current state.
        let changes = watcher(secrets.clone(), watcher::Config::default().labels(secret::LABEL));
        let mut changes = changes.default_backoff().boxed();
        let mut tick = Box::pin(member.tick(Duration::ZERO));
        let (mut seen, mut due, mut pause, mut is_used) = (None, None, INTERVAL, false);
        loop {
            tokio::select! {
                () = &mut tick => tick.set(member.tick(INTERVAL)),
                change = changes.next(), if is_used => {
                    if matches!(change, Some(Ok(_))) {
                        due = Some(Instant::now());
                    }
                    continue;
                }
            }
            if member.class() == Some(revoada_core::Class::Node) {
                let has_files = folder.list().is_ok_and(|listing| !listing.is_empty());
                let warning = || {
                    format!(
                        "{} is ignored on a member of class node: move the manifests to a control member",
                        folder.0.display()
                    )
                };
                warnings.set("add-ons", has_files.then(warning).into_iter().collect());
                (seen, is_used) = (None, false);
                continue;
            }
            let listing = match folder.list() {
                Ok(listing) => listing,
                Err(error) => {
                    warnings.set(
                        "add-ons",
                        vec![format!("failed to read {}: {error}", folder.0.display())],
                    );
                    seen = None;
                    continue;
                }
            };
            let is_replica = member
                .membership_view()
                .chain()
                .member(&member.id())
                .is_some_and(|me| me.role.is_replica());
            let leads = member.watch_leadership().borrow().is_some();
            is_used |= is_replica || !listing.is_empty();
            let now = Some((listing.clone(), is_replica, leads));
            if now != seen {
                (seen, due, pause) = (now, Some(Instant::now()), INTERVAL);
                continue;
            }
            if !is_used || !router.is_open() || due.take_if(|due| *due <= Instant::now()).is_none() {
                continue;
            }
            let pass = async {
                let problems = folder.sync(&secrets, &listing, is_replica).await?;
                let is_clean = problems.is_empty();
                warnings.set("add-ons", problems);
                if leads {
                    apply::reconcile(&client, &secrets).await?;
                }
                anyhow::Ok(is_clean)
            };
            match tokio::time::timeout(RECONCILE_DEADLINE, Box::pin(pass))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok(true) => pause = INTERVAL,
                outcome => {
                    if let (Err(error), RETRY_MAX) = (outcome, pause) {
                        warnings.set("add-ons", vec![format!("failed to synchronise add-ons: {error}")]);
                    }
                    (due, pause) = (Some(Instant::now() + pause), (pause * 2).min(RETRY_MAX));
                }
            }
        }
    })
}

fn client(router: Arc<ApiRouter>) -> kube::Client {
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let router = Arc::clone(&router);
        let identity = Identity {
            user: "system:engenho:addons".into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        };
        async move { Ok::<_, Infallible>(Box::pin(send_as(&*router, request.map(body::boxed), identity)).await) }
    });
    kube::Client::new(service, "default")
}
