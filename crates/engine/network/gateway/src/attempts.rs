//! The order in which one request or connection tries the endpoints of a backend, and racing of connection attempts.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::limits::CONNECT_TIMEOUT;
use crate::liveness::{CHECK_INTERVAL, Link};
use crate::tables::avoided::{Avoided, Rank};
use crate::tables::backend::Backend;

/// Time for which a silent endpoint is waited for while there is another. It has passed after one [`CHECK_INTERVAL`].
const PATIENCE: Duration = Duration::from_millis(400);
/// The same for the endpoint that affinity selects, because leaving it can lose a session.
const AFFINITY_PATIENCE: Duration = CONNECT_TIMEOUT;
/// Further attempts after which silence starts no more.
const ALTERNATIVES_MAX: usize = 5;

pub(crate) struct Attempts<'a> {
    endpoints: &'a [SocketAddr],
    avoided: &'a Avoided,
    /// The index of the first attempt's endpoint.
    first: usize,
    has_affinity: bool,
    /// The endpoints of all further attempts.
    later: Vec<SocketAddr>,
}

impl<'a> Attempts<'a> {
    /// Selects the first endpoint with [`Backend::pick`]. Returns `None` if the backend has none.
    pub(crate) fn new(backend: &'a Backend, preferred: Option<&str>, avoided: &'a Avoided) -> Option<Self> {
        let (first, has_affinity) = backend.pick(preferred, &avoided.ranks())?;
        Some(Self {
            endpoints: backend.endpoints(),
            avoided,
            first,
            has_affinity,
            later: Vec::new(),
        })
    }

    pub(crate) fn first(&self) -> SocketAddr {
        self.endpoints[self.first]
    }

    /// Returns the endpoint for one more attempt.
    pub(crate) fn advance(&mut self) -> SocketAddr {
        let (endpoint, _) = self.upcoming();
        self.later.push(endpoint);
        endpoint
    }

    /// Returns the least tried endpoint, and whether it is both untried and reachable. Degraded endpoints follow the
    /// healthy ones. Unreachable ones count only if there are no others.
    fn upcoming(&self) -> (SocketAddr, bool) {
        let (ranks, (before, after)) = (self.avoided.ranks(), self.endpoints.split_at(self.first));
        let cost = |endpoint: SocketAddr| {
            let (rank, repeats) = (ranks.of(endpoint), self.later.iter().filter(|it| **it == endpoint));
            let tries = repeats.count() + usize::from(endpoint == self.first());
            (rank == Rank::Unreachable, tries, rank)
        };
        let best = after.iter().chain(before).copied().min_by_key(|it| cost(*it));
        let best = best.unwrap_or(self.first());
        (best, matches!(cost(best), (false, 0, _)))
    }

    /// Returns whether an endpoint has been silent for long enough to try another, and there is one.
    fn has_waited_enough(&self, endpoint: SocketAddr, silent_for: Duration) -> bool {
        let is_held = self.has_affinity && self.later.is_empty() && self.avoided.ranks().of(endpoint) == Rank::Healthy;
        silent_for >= if is_held { AFFINITY_PATIENCE } else { PATIENCE }
            && self.later.len() < ALTERNATIVES_MAX
            && self.upcoming().1
    }

    /// Returns whether a request that is safe to repeat should stop waiting on this connection.
    pub(crate) fn should_leave(&self, endpoint: SocketAddr, link: &Link) -> bool {
        link.silence().is_some_and(|silence| {
            (silence.is_repeated() || self.avoided.ranks().of(endpoint) == Rank::Unreachable)
                && self.has_waited_enough(endpoint, silence.lasted)
        })
    }

    /// Connects to `endpoint`. While that takes long, it also tries others, as RFC 8305 does. Returns the first
    /// success, or the last failure.
    pub(crate) async fn connect<T, F: Future<Output = io::Result<T>>>(
        &mut self,
        endpoint: SocketAddr,
        dial: impl Fn(SocketAddr) -> F,
    ) -> (SocketAddr, io::Result<T>) {
        let (started, mut running) = (Instant::now(), vec![(endpoint, Box::pin(dial(endpoint)))]);
        loop {
            let any_end = poll_fn(|cx| {
                for (index, (_, dialing)) in running.iter_mut().enumerate() {
                    if let Poll::Ready(result) = dialing.as_mut().poll(cx) {
                        return Poll::Ready((index, result));
                    }
                }
                Poll::Pending
            });
            if let Ok((index, result)) = timeout(CHECK_INTERVAL, any_end).await {
                let (ended, _) = running.remove(index);
                if result.is_ok() || running.is_empty() {
                    return (ended, result);
                }
            } else if self.has_waited_enough(endpoint, started.elapsed()) {
                let other = self.advance();
                running.push((other, Box::pin(dial(other))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::backend::affinity_id;

    /// Returns an endpoint whose port is its number.
    fn endpoint(number: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, number], number.into()))
    }

    fn backend(size: u8) -> Backend {
        Backend::of((0..size).map(endpoint).collect())
    }

    fn avoiding(unreachable: &[u8], degraded: &[u8]) -> Avoided {
        let ranges = |numbers: &[u8]| Vec::from_iter(numbers.iter().map(|number| format!("192.0.2.{number}/32")));
        let avoided = Avoided::default();
        avoided.set(&ranges(unreachable), &ranges(degraded));
        avoided
    }

    #[tokio::test(start_paused = true)]
    async fn endpoints_of_the_best_rank_share_the_requests_evenly() {
        for (avoided, expected) in [
            (avoiding(&[], &[]), [3, 3, 3, 3]),
            (avoiding(&[0], &[1]), [0, 0, 6, 6]),
            (avoiding(&[1], &[0, 2, 3]), [4, 0, 4, 4]),
            (avoiding(&[0, 1, 2, 3], &[]), [3, 3, 3, 3]),
        ] {
            let (backend, mut counts) = (backend(4), [0; 4]);
            for _ in 0..12 {
                counts[usize::from(Attempts::new(&backend, None, &avoided).unwrap().first().port())] += 1;
            }
            assert_eq!(counts, expected);
        }
        assert!(Attempts::new(&backend(0), None, &Avoided::default()).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_try_degraded_endpoints_last_and_unreachable_ones_never() {
        let (backend, avoided) = (backend(4), avoiding(&[1], &[2]));
        let mut attempts = Attempts::new(&backend, Some(&affinity_id(endpoint(0))), &avoided).unwrap();
        assert_eq!([(); 4].map(|()| attempts.advance().port()), [3, 2, 0, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn affinity_moves_only_the_clients_of_an_avoided_endpoint() {
        let (backend, none, avoided) = (backend(3), Avoided::default(), avoiding(&[1], &[]));
        let lost = affinity_id(endpoint(1));
        let first = |avoided| Attempts::new(&backend, Some(&lost), avoided).unwrap().first();
        assert_eq!(first(&none), endpoint(1));
        assert_ne!(first(&avoided), endpoint(1));
        for key in (0..50).map(|key| key.to_string()) {
            let [before, after] = [&none, &avoided].map(|it| backend.affinity_of(&key, &it.ranks()).unwrap());
            assert_eq!(before == after, before != lost);
        }
    }

    /// Races endpoints that connect after these times, or else time out. Returns the winner and the time taken.
    async fn race(delays_ms: &[u64], has_affinity: bool, avoided: Avoided) -> (Option<u16>, u128) {
        let (backend, started) = (backend(delays_ms.len() as u8), Instant::now());
        let mut attempts = Attempts::new(&backend, None, &avoided).unwrap();
        (attempts.first, attempts.has_affinity) = (0, has_affinity);
        let dial = |endpoint: SocketAddr| async move {
            let delay = Duration::from_millis(delays_ms[usize::from(endpoint.port())]);
            Ok(timeout(Duration::from_secs(5), tokio::time::sleep(delay)).await?)
        };
        let (winner, result) = attempts.connect(endpoint(0), dial).await;
        (result.ok().map(|()| winner.port()), started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn silent_endpoint_delays_a_connection_only_briefly() {
        const NEVER: u64 = 60_000;
        let none = Avoided::default;
        assert_eq!(race(&[NEVER, NEVER, 10], false, none()).await, (Some(2), 1_010));
        assert_eq!(race(&[800, 800], false, none()).await, (Some(0), 800));
        assert_eq!(race(&[NEVER, 10], true, none()).await, (Some(1), 2_010));
        assert_eq!(race(&[NEVER, 10], true, avoiding(&[0], &[])).await, (Some(1), 510));
        assert_eq!(race(&[900, 10], false, avoiding(&[1], &[])).await, (Some(0), 900));
        assert_eq!(race(&[NEVER; 50], false, none()).await, (None, 7_500));
    }
}
