//! Threads with a failure policy, and Tokio runtimes that run beside the main one.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{Builder, JoinHandle};

use tokio::runtime::{Handle, Runtime};

use super::failure::Policy;

/// A thread that has not been spawned yet. Its name is also the operating system's, which shows the first 15 bytes.
#[must_use = "a thread does nothing until it is spawned"]
pub struct Thread {
    name: &'static str,
    policy: Policy,
    builder: Builder,
}

impl Thread {
    /// Returns a long-lived thread without which the process must not go on.
    pub fn critical(name: &'static str) -> Self {
        Self::new(name, Policy::Critical(None))
    }

    /// Returns a thread whose panic fails only its own work.
    pub fn isolated(name: &'static str) -> Self {
        Self::new(name, Policy::Isolated)
    }

    fn new(name: &'static str, policy: Policy) -> Self {
        let builder = Builder::new().name(name.to_owned());
        Self { name, policy, builder }
    }

    /// Sets the size of the stack.
    pub fn stack_size(self, bytes: usize) -> Self {
        let builder = self.builder.stack_size(bytes);
        Self { builder, ..self }
    }

    /// Runs `work` on the new thread.
    #[allow(clippy::disallowed_methods, reason = "this is the one place that spawns threads")]
    pub fn spawn<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<JoinHandle<T>> {
        let Self { name, policy, builder } = self;
        let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
        builder.spawn(move || {
            let run = || {
                policy.announce(name);
                work()
            };
            catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| policy.fail(name, panic))
        })
    }
}

/// A Tokio runtime that async code may own. Dropping it shuts it down without waiting, so stop its tasks first.
#[derive(Debug)]
pub struct ThreadPool {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl ThreadPool {
    /// Takes over a multi-threaded runtime.
    pub fn new(runtime: Runtime) -> Self {
        Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        }
    }

    /// Returns the handle to spawn tasks on.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
