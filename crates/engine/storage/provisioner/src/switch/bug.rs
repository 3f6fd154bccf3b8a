//! Bugs that the crash simulation plants, to show that its checks can fail. Other builds have none.

/// A bug in the plan of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The claim is deleted while its volume still has the policy `Delete`.
    ForgetsRetain,
    /// A move begins although a pod may have started before the hold.
    IgnoresPods,
}

#[cfg(test)]
thread_local! {
    /// The bug of this thread's test.
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(test)]
    pub(super) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(super) const fn is_planted(self) -> bool {
        false
    }
}
