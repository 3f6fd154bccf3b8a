//! Progress messages at a steady pace.

use std::time::{Duration, Instant};

use engenho_import_volumes::Progress;

const INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct Meter<'a> {
    progress: Progress<'a>,
    last: Instant,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(progress: Progress<'a>) -> Self {
        Self {
            progress,
            last: Instant::now(),
        }
    }

    /// Reports a message, unless the previous one is recent.
    pub(crate) fn tick(&mut self, message: std::fmt::Arguments<'_>) {
        if self.last.elapsed() >= INTERVAL {
            (self.progress)(&message.to_string());
            self.last = Instant::now();
        }
    }
}
