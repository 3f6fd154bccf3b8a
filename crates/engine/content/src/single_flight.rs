//! Single flight for pulls with the same reference and credentials.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::images::{Images, Inner};
use crate::pull::{Progress, PullResult, on_image_threads, pull};
use crate::reference::{Reference, Version};
use crate::registry::credentials::Credentials;

/// Minimum interval between progress updates, so that waiters are not woken for every packet.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// A pull that runs as long as at least one caller awaits it.
struct InFlightPull {
    future: WeakShared<BoxFuture<'static, PullResult>>,
    progress: watch::Receiver<Progress>,
}

/// The running pulls, by reference and credentials (single flight).
#[derive(Default)]
pub(crate) struct Pulls(Mutex<HashMap<(Reference, Option<Credentials>), InFlightPull>>);

impl Pulls {
    /// Waits for the pull of `reference`, and starts one if none is running.
    pub(crate) async fn join(
        inner: &Arc<Inner>,
        reference: Reference,
        credentials: Option<Credentials>,
        progress: Option<watch::Sender<Progress>>,
    ) -> PullResult {
        let observer = Images(inner.clone()).observe_tag(&reference.to_string());
        let (pull, seen) = inner.pulls.running(inner, reference.clone(), credentials.clone());
        // A pull that is downloading layers resolved its tag before this call, and the tag may have moved since.
        let is_late = seen.borrow().layers > 0;
        let image = Self::wait(pull, seen, progress.clone()).await?;
        // Without a result, the pull had all but ended before this call.
        if matches!(reference.version(), Version::Digest(_)) || (!is_late && observer.has_result()) {
            return Ok(image);
        }
        let (pull, seen) = inner.pulls.running(inner, reference, credentials);
        Self::wait(pull, seen, progress).await
    }

    async fn wait(
        pull: Shared<BoxFuture<'static, PullResult>>,
        mut seen: watch::Receiver<Progress>,
        progress: Option<watch::Sender<Progress>>,
    ) -> PullResult {
        let Some(progress) = progress else {
            return pull.await;
        };
        tokio::pin!(pull);
        loop {
            let news = async {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                seen.changed().await
            };
            let ended = tokio::select! {
                pulled = &mut pull => Some(pulled),
                Ok(()) = news => None,
            };
            progress.send_replace(*seen.borrow_and_update());
            if let Some(pulled) = ended {
                return pulled;
            }
        }
    }

    fn running(
        &self,
        inner: &Arc<Inner>,
        reference: Reference,
        credentials: Option<Credentials>,
    ) -> (Shared<BoxFuture<'static, PullResult>>, watch::Receiver<Progress>) {
        let mut running = self.0.lock();
        running.retain(|_, pull| pull.future.upgrade().is_some_and(|future| future.peek().is_none()));
        let key = (reference.clone(), credentials.clone());
        if let Some(pull) = running.get(&key)
            && let Some(future) = pull.future.upgrade()
        {
            return (future, pull.progress.clone());
        }
        let (progress, seen) = watch::channel(Progress::default());
        let work = pull(inner.clone(), reference, credentials, progress).boxed();
        let future = on_image_threads(inner, work).shared();
        if let Some(weak) = future.downgrade() {
            let pull = InFlightPull {
                future: weak,
                progress: seen.clone(),
            };
            running.insert(key, pull);
        }
        (future, seen)
    }
}
