//! Passes the addresses that this node avoids to the gateway's data plane. It needs no leader.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engenho_proxy::Avoided;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

/// Interval at which a list is repeated, because it expires in the data plane, and a new process starts without one.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the data plane of the member with this data directory informed. Never returns.
pub fn avoid_endpoints(data_dir: &Path, avoided: watch::Receiver<Arc<Avoided>>) -> BoxFuture<'static, ()> {
    let dir = crate::dir(data_dir);
    Box::pin(repeat(avoided, move |list| {
        let dir = dir.clone();
        async move {
            let sending = move || engenho_gateway::avoid(&dir, &list.unreachable, &list.degraded);
            // There may be no data plane.
            if let Ok(Err(error)) = tokio::task::spawn_blocking(sending).await {
                tracing::trace!(%error, "failed to send the avoided addresses to the gateway");
            }
        }
    }))
}

/// Sends each change at once, and repeats a list that is not empty.
async fn repeat<F: Future<Output = ()>>(mut avoided: watch::Receiver<Arc<Avoided>>, send: impl Fn(Arc<Avoided>) -> F) {
    // A member that has just started knows nothing yet, so the list from before its restart is left to expire.
    let mut was_empty = true;
    loop {
        let list = Arc::clone(&avoided.borrow_and_update());
        let is_empty = *list == Avoided::default();
        if !(is_empty && was_empty) {
            send(list).await;
        }
        was_empty = is_empty;
        tokio::select! {
            Ok(()) = avoided.changed() => {}
            () = tokio::time::sleep(REPEAT_INTERVAL), if !is_empty => {}
            else => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn changes_are_sent_at_once_and_only_a_list_with_addresses_is_repeated() {
        let (channel, sent, started) = (watch::Sender::default(), Mutex::new(Vec::new()), Instant::now());
        let sending = repeat(channel.subscribe(), |list| {
            sent.lock().push((started.elapsed().as_millis(), list.degraded.len()));
            async {}
        });
        let changing = async {
            let mut list = Avoided::default();
            list.degraded.push("192.0.2.0/24".parse().unwrap());
            for next in [list, Avoided::default()] {
                sleep(Duration::from_millis(2_500)).await;
                channel.send_replace(Arc::new(next));
            }
            sleep(Duration::from_secs(60)).await;
        };
        tokio::select! {
            () = sending => unreachable!(),
            () = changing => {}
        }
        assert_eq!(*sent.lock(), [(2_500, 1), (3_500, 1), (4_500, 1), (5_000, 0)]);
    }
}
