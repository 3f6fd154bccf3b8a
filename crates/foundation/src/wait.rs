//! Polling for a condition with a deadline, mainly for tests.

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

const INTERVAL_DEFAULT: Duration = Duration::from_millis(20);

/// The error of a [`Wait`] that passed its deadline.
pub struct TimedOut {
    what: String,
    timeout: Duration,
    last: String,
}

impl fmt::Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timed out after {:?} waiting for {}", self.timeout, self.what)?;
        match self.last.is_empty() {
            true => Ok(()),
            false => write!(f, ": {}", self.last),
        }
    }
}

/// The same as `Display`, so that `unwrap` prints a sentence.
impl fmt::Debug for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for TimedOut {}

/// A wait for a condition. It follows Tokio's clock, so it also works in paused and simulated time.
///
/// It gives up only after an attempt that began past the deadline, so a stalled machine alone does not fail it.
#[derive(Debug)]
pub struct Wait {
    what: String,
    timeout: Duration,
    interval: Duration,
    deadline: Instant,
    is_last_attempt: bool,
}

impl Wait {
    /// Starts a wait. `what` completes "waiting for".
    pub fn new(what: impl Into<String>, timeout: Duration) -> Self {
        Self {
            what: what.into(),
            timeout,
            interval: INTERVAL_DEFAULT,
            deadline: Instant::now() + timeout,
            is_last_attempt: false,
        }
    }

    /// Sets the pause between attempts. The default is 20 ms.
    #[must_use]
    pub fn every(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Repeats `attempt` until it succeeds. The error has the last attempt's error.
    pub async fn until<T, E: fmt::Display>(
        mut self,
        mut attempt: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<T, TimedOut> {
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => self.failed(&error)?,
            }
            self.pause().await;
        }
    }

    /// Repeats `attempt` until it returns a value. Unlike [`Wait::until`], this is `Send` whenever its futures are.
    pub async fn until_some<T, F: Future<Output = Option<T>>>(
        mut self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, TimedOut> {
        loop {
            match attempt().await {
                Some(value) => return Ok(value),
                None => self.failed(&"")?,
            }
            self.pause().await;
        }
    }

    /// Repeats `condition` until it is true.
    pub async fn until_true(self, mut condition: impl FnMut() -> bool) -> Result<(), TimedOut> {
        self.until_some(|| std::future::ready(condition().then_some(()))).await
    }

    /// [`Wait::until`] for synchronous code.
    pub fn block_until<T, E: fmt::Display>(mut self, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, TimedOut> {
        loop {
            match attempt() {
                Ok(value) => return Ok(value),
                Err(error) => self.failed(&error)?,
            }
            std::thread::sleep(self.interval);
            self.is_last_attempt = Instant::now() >= self.deadline;
        }
    }

    /// [`Wait::until_true`] for synchronous code.
    pub fn block_until_true(self, mut condition: impl FnMut() -> bool) -> Result<(), TimedOut> {
        self.block_until(|| condition().then_some(()).ok_or(""))
    }

    fn failed(&self, error: &dyn fmt::Display) -> Result<(), TimedOut> {
        match self.is_last_attempt {
            true => Err(TimedOut {
                what: self.what.clone(),
                timeout: self.timeout,
                last: format!("{error:#}"),
            }),
            false => Ok(()),
        }
    }

    async fn pause(&mut self) {
        tokio::time::sleep(self.interval).await;
        self.is_last_attempt = Instant::now() >= self.deadline;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timeout_names_the_condition_and_the_last_error() {
        let mut attempts = 0;
        let wait = Wait::new("a leader", Duration::from_secs(1)).every(Duration::from_millis(500));
        let attempt = async || {
            attempts += 1;
            Err::<(), _>(format!("attempt {attempts}"))
        };
        assert_eq!(
            wait.until(attempt).await.unwrap_err().to_string(),
            "timed out after 1s waiting for a leader: attempt 3"
        );
    }

    #[test]
    fn attempt_that_began_before_the_deadline_is_not_the_last() {
        let mut results = [false, true].into_iter();
        let wait = Wait::new("the second attempt", Duration::ZERO);
        wait.block_until_true(|| results.next().unwrap()).unwrap();
        assert_eq!(results.len(), 0);
    }
}
