//! The limit on the worker threads that one client's connections and requests occupy.
//!
//! Tokio runs ready tasks in order, so a client with a thousand busy connections would put a thousand tasks ahead of
//! everyone else, before APF sees them. Its tasks therefore queue for a permit, which each holds for one poll.
//! That includes the tasks that they spawn: those of HTTP/2 streams, which also compress and send the responses, and those
//! that encode lists.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use engenho_authz::{GROUP_MASTERS, Identity};
use hyper::rt::Executor;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::shares::client_of;
use crate::protocol::identity::UNAUTHENTICATED;

/// Number of queues for addresses, and for authenticated clients. A hash chooses among them.
const QUEUES: usize = 1_021;

tokio::task_local! {
    /// The pacer of the task that is being polled.
    static CURRENT: Arc<Pacer>;
}

/// The queue that a connection uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Queue(Option<usize>);

impl Queue {
    fn of_address(address: IpAddr) -> Self {
        Self(Some(hash(&address.to_string())))
    }

    /// Returns `None` for an anonymous user. As in APF, `system:masters` waits in no queue.
    fn of_user(user: &Identity) -> Option<Self> {
        let index = (!user.in_group(GROUP_MASTERS)).then(|| QUEUES + hash(client_of(user)));
        (!user.in_group(UNAUTHENTICATED)).then_some(Self(index))
    }
}

fn hash(name: &str) -> usize {
    let add = |hash: usize, byte: u8| (hash * 31 + usize::from(byte)) % QUEUES;
    name.bytes().fold(0, add)
}

/// The queues of one listener.
pub(crate) struct Queues(Vec<Semaphore>);

impl Queues {
    /// Creates queues that each admit half of the current runtime's worker threads.
    pub(crate) fn new() -> Arc<Self> {
        let workers = tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let queues = (0..2 * QUEUES).map(|_| Semaphore::new(workers.div_ceil(2)));
        Arc::new(Self(queues.collect()))
    }
}

/// Paces the tasks of one connection. They count as its address's until it has an authenticated user.
pub(crate) struct Pacer {
    queues: Arc<Queues>,
    queue: Mutex<Queue>,
}

impl Pacer {
    pub(crate) fn new(queues: &Arc<Queues>, address: IpAddr) -> Arc<Self> {
        Arc::new(Self {
            queues: Arc::clone(queues),
            queue: Mutex::new(Queue::of_address(address)),
        })
    }

    /// Runs a task's outermost future. A nested call would wait for the permit that its own task holds.
    pub(crate) async fn run<F: Future + Unpin>(self: &Arc<Self>, future: F) -> F::Output {
        let mut future = pin!(CURRENT.scope(Arc::clone(self), future));
        loop {
            let Queue(index) = *self.queue.lock();
            let permit = match index {
                Some(index) => self.queues.0[index].acquire().await.ok(),
                None => None,
            };
            if let Poll::Ready(output) = poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await {
                return output;
            }
            drop(permit);
            // The future has registered the task's waker.
            let mut next = Poll::Pending;
            poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
        }
    }
}

/// Moves the current connection to the queue of its user. Call it before the request's work, so that a client's first
/// requests hold up nobody who shares its address.
pub(crate) async fn authenticated(user: &Identity) {
    let Some(queue) = Queue::of_user(user) else {
        return;
    };
    let left = CURRENT.try_with(|pacer| std::mem::replace(&mut *pacer.queue.lock(), queue));
    if left.is_ok_and(|left| left != queue) {
        tokio::task::yield_now().await;
    }
}

/// Wraps the future of a new task, so that it is paced like the current one.
pub(crate) fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let pacer = CURRENT.try_with(Arc::clone).ok();
    let future = Box::pin(future);
    async move {
        match pacer {
            Some(pacer) => pacer.run(future).await,
            None => future.await,
        }
    }
}

/// Spawns the tasks of HTTP/2 streams, paced like their connection.
#[derive(Clone)]
pub(crate) struct PacedExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for PacedExecutor {
    fn execute(&self, future: F) {
        TokioExecutor::new().execute(inherit(future));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn busy_address_holds_up_only_its_unauthenticated_connections() {
        let queues = Queues::new();
        let pacer = |host: u8| Pacer::new(&queues, [192, 0, 2, host].into());
        let can_run = |pacer: &Arc<Pacer>| pacer.run(pin!(async {})).now_or_never().is_some();
        let known = pacer(1);
        known.run(pin!(authenticated(&Identity::default()))).await;
        let busy = pacer(1);
        let others = [pacer(1), pacer(2), known];
        let during_poll = async { others.map(|it| can_run(&it)) };
        assert_eq!(busy.run(pin!(during_poll)).await, [false, true, true]);

        // A task that waits holds no permit.
        let (wake, woken) = tokio::sync::oneshot::channel();
        let mut waiting = pin!(busy.run(woken));
        assert!(waiting.as_mut().now_or_never().is_none() && can_run(&pacer(1)));
        wake.send(7).unwrap();
        assert_eq!(waiting.await, Ok(7));
    }

    #[tokio::test]
    async fn request_leaves_the_queue_of_its_address_before_its_work() {
        let queues = Queues::new();
        let pacer = || Pacer::new(&queues, [192, 0, 2, 1].into());
        let request = async {
            authenticated(&Identity::default()).await;
            pacer().run(pin!(async {})).now_or_never().is_some()
        };
        assert!(pacer().run(pin!(request)).await);
    }

    #[tokio::test]
    async fn spawned_task_waits_for_the_permit_of_its_connection() {
        let pacer = Pacer::new(&Queues::new(), [192, 0, 2, 1].into());
        let request = async {
            let mut spawned = Box::pin(inherit(async { 7 }));
            assert_eq!(spawned.as_mut().now_or_never(), None);
            Some(spawned)
        };
        let spawned = pacer.run(pin!(request)).await;
        assert_eq!(spawned.unwrap().await, 7);
    }
}
