//! Bounded wait for the API and its default RBAC policy, before the kubelet, the Service proxy and DNS start.

use std::time::Duration;

use foundation::Wait;

/// Maximum wait for an API server. Pods start without one afterwards.
const OPEN_WAIT_MAX: Duration = Duration::from_secs(5);
/// Maximum further wait for a new cluster's bootstrap objects.
const BOOTSTRAP_WAIT_MAX: Duration = Duration::from_secs(10);

/// Waits until an API server is available and has its bootstrap objects. A new cluster's leader serves before it has
/// created the default roles, so an informer that started earlier would log a 403 and back off.
pub(super) async fn wait(is_open: impl Fn() -> bool, is_bootstrapping: impl Fn() -> bool) {
    let _ = Wait::new("an API server", OPEN_WAIT_MAX).until_true(is_open).await;
    let bootstrap = Wait::new("the bootstrap objects", BOOTSTRAP_WAIT_MAX);
    let _ = bootstrap.until_true(move || !is_bootstrapping()).await;
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    async fn waited_s(open_at_s: u64, bootstrapped_at_s: u64) -> u64 {
        let started = Instant::now();
        let now_s = || started.elapsed().as_secs();
        wait(
            || now_s() >= open_at_s,
            || (open_at_s..bootstrapped_at_s).contains(&now_s()),
        )
        .await;
        now_s()
    }

    #[tokio::test(start_paused = true)]
    async fn startup_waits_for_the_bootstrap_objects() {
        assert_eq!(waited_s(0, 0).await, 0);
        assert_eq!(waited_s(4, 7).await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn startup_continues_without_a_usable_api() {
        assert_eq!(waited_s(u64::MAX, u64::MAX).await, OPEN_WAIT_MAX.as_secs());
        assert_eq!(waited_s(0, u64::MAX).await, BOOTSTRAP_WAIT_MAX.as_secs());
    }
}
