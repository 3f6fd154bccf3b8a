//! The limit on the worker threads that one client's connections and requests occupy.
//!
//! Tokio runs ready tasks in order, so a client with a thousand busy connections would put a thousand tasks ahead of
//! everyone else, before APF sees them. Its tasks therefore queue for a permit, which each holds for one poll.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use engenho_authz::{GROUP_MASTERS, Identity};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::shares::client_of;
use crate::protocol::identity::UNAUTHENTICATED;

/// Number of queues for addresses, and for authenticated clients. A hash chooses among them.
const QUEUES: usize = 1_021;

/// The queue that a connection uses. As a response extension, it is the queue of the request's user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Queue(Option<usize>);

impl Queue {
    fn of_address(address: IpAddr) -> Self {
        Self(Some(hash(&address.to_string())))
    }

    /// Returns `None` for an anonymous user. As in APF, `system:masters` waits in no queue.
    pub(crate) fn of_user(user: &Identity) -> Option<Self> {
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

    pub(crate) fn move_to(&self, queue: Queue) {
        *self.queue.lock() = queue;
    }

    /// Runs a task's outermost future. A nested call would wait for the permit that its own task holds.
    pub(crate) async fn run<F: Future + Unpin>(&self, mut future: F) -> F::Output {
        loop {
            let Queue(index) = *self.queue.lock();
            let permit = match index {
                Some(index) => self.queues.0[index].acquire().await.ok(),
                None => None,
            };
            if let Poll::Ready(output) = poll_fn(|cx| Poll::Ready(Pin::new(&mut future).poll(cx))).await {
                return output;
            }
            drop(permit);
            // The future has registered the task's waker.
            let mut next = Poll::Pending;
            poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn busy_address_holds_up_only_its_unauthenticated_connections() {
        let queues = Queues::new();
        let pacer = |host: u8| Pacer::new(&queues, [192, 0, 2, host].into());
        let can_run = |pacer: &Pacer| pacer.run(pin!(async {})).now_or_never().is_some();
        let authenticated = pacer(1);
        authenticated.move_to(Queue::of_user(&Identity::default()).unwrap());
        let busy = pacer(1);
        let others = [pacer(1), pacer(2), authenticated];
        let during_poll = async { others.map(|it| can_run(&it)) };
        assert_eq!(busy.run(pin!(during_poll)).await, [false, true, true]);

        // A task that waits holds no permit.
        let (wake, woken) = tokio::sync::oneshot::channel();
        let mut waiting = pin!(busy.run(woken));
        assert!(waiting.as_mut().now_or_never().is_none() && can_run(&pacer(1)));
        wake.send(7).unwrap();
        assert_eq!(waiting.await, Ok(7));
    }
}
