//! The budget of one request for further attempts without a retry policy.

use std::time::Duration;

use engenho_gateway_config::NextUpstream;
use http::{Method, StatusCode};
use tokio::time::Instant;

use crate::limits::ENDPOINTS_MAX;

/// Maximum number of times that a request is sent.
const TRIES_MAX: usize = 10;

pub(crate) static DEFAULT: NextUpstream = NextUpstream::DEFAULT;

/// The way in which an attempt ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// None of the request was sent, so that another attempt repeats nothing.
    Unsent,
    Error,
    Timeout,
    InvalidHeader,
    Status(StatusCode),
}

pub(crate) struct Repeats<'a> {
    conditions: &'a NextUpstream,
    /// Further attempts, and those of them that may send the request again.
    attempts_left: usize,
    sends_left: usize,
    end: Option<Instant>,
}

impl<'a> Repeats<'a> {
    pub(crate) fn new(conditions: &'a NextUpstream, method: &Method) -> Self {
        let tries = match conditions.tries as usize {
            0 => TRIES_MAX,
            tries => tries.min(TRIES_MAX),
        };
        let is_repeatable = conditions.non_idempotent || method.is_idempotent();
        let limit = (conditions.timeout_ms > 0).then(|| Duration::from_millis(conditions.timeout_ms));
        Self {
            conditions,
            attempts_left: tries.max(ENDPOINTS_MAX) - 1,
            sends_left: if is_repeatable { tries - 1 } else { 0 },
            end: limit.and_then(|limit| Instant::now().checked_add(limit)),
        }
    }

    /// Returns whether the request may be sent again, so that it must be kept.
    pub(crate) fn may_resend(&self) -> bool {
        self.sends_left > 0 && self.attempts_left > 0
    }

    /// Returns whether an attempt that ends so now is followed by another.
    pub(crate) fn allows(&self, ending: Ending) -> bool {
        let is_listed = match ending {
            Ending::Unsent => true,
            Ending::Error => self.conditions.on_error,
            Ending::Timeout => self.conditions.on_timeout,
            Ending::InvalidHeader => self.conditions.on_invalid_header,
            Ending::Status(status) => self.conditions.codes.contains(&status.as_u16()),
        };
        is_listed
            && self.attempts_left > 0
            && (ending == Ending::Unsent || self.sends_left > 0)
            && self.end.is_none_or(|end| Instant::now() < end)
    }

    /// Counts another attempt, if it is allowed.
    pub(crate) fn take(&mut self, ending: Ending) -> bool {
        let is_allowed = self.allows(ending);
        if is_allowed {
            self.attempts_left -= 1;
            self.sends_left -= usize::from(ending != Ending::Unsent);
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_attempt_begins_after_the_time_limit() {
        let mut conditions = NextUpstream::DEFAULT;
        conditions.timeout_ms = 1_000;
        let repeats = Repeats::new(&conditions, &Method::GET);
        for expected in [true, false] {
            tokio::time::advance(Duration::from_millis(600)).await;
            let allowed = [Ending::Unsent, Ending::Error].map(|ending| repeats.allows(ending));
            assert_eq!(allowed, [expected; 2]);
        }
    }
}
