//! Several blocking requests at a time, which hides the latency of remote storage.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, OnceLock};
use std::thread::Scope;

use parking_lot::Mutex;

use crate::error::{Error, Result};

/// Maximum number of simultaneous requests. restic makes 5.
pub(crate) const REQUESTS_MAX: usize = 8;

/// Memory for the packs that are in transfer, unless a single one is larger.
pub(crate) const TRANSFER_BYTES_MAX: u64 = 80 << 20;

/// Returns how many files of these sizes may be in memory at a time.
pub(crate) fn workers_for(sizes: impl Iterator<Item = u64>) -> usize {
    let largest = sizes.max().unwrap_or(0).max(1);
    ((TRANSFER_BYTES_MAX / largest) as usize).clamp(1, REQUESTS_MAX)
}

/// Returns the results of `work` in the order of `items`, or the first error. No item starts after an error.
pub(crate) fn map<T: Sync, R: Send>(
    items: &[T],
    workers: usize,
    work: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let results = Mutex::new(Vec::from_iter(items.iter().map(|_| None)));
    run(items.len(), workers, &|position| {
        let result = work(&items[position])?;
        results.lock()[position] = Some(result);
        Ok(())
    })?;
    Ok(results.into_inner().into_iter().flatten().collect())
}

/// Runs two requests at a time.
pub(crate) fn join<A: Send, B: Send>(
    first: impl FnOnce() -> Result<A> + Send,
    second: impl FnOnce() -> Result<B> + Send,
) -> Result<(A, B)> {
    let first = Mutex::new(Some(first));
    let second = Mutex::new(Some(second));
    let results = Mutex::new((None, None));
    run(2, 2, &|position| match position {
        0 => call_once(&first).map(|result| results.lock().0 = result),
        _ => call_once(&second).map(|result| results.lock().1 = result),
    })?;
    let (first, second) = results.into_inner();
    first.zip(second).ok_or(Error::Cancelled)
}

fn call_once<T>(work: &Mutex<Option<impl FnOnce() -> Result<T>>>) -> Result<Option<T>> {
    work.lock().take().map(|work| work()).transpose()
}

/// Starts threads that call `work` for each item of the returned queue, until that is dropped.
pub(crate) fn pool<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    threads: usize,
    work: impl Fn(T) + Clone + Send + 'scope,
) -> Result<SyncSender<T>> {
    let (sender, receiver) = mpsc::sync_channel(threads);
    let receiver = Arc::new(Mutex::new(receiver));
    for _ in 0..threads {
        let receiver = Arc::clone(&receiver);
        let work = work.clone();
        let worker = move || std::iter::from_fn(|| receiver.lock().recv().ok()).for_each(work);
        let thread = std::thread::Builder::new().name(name.to_owned());
        let started = thread.spawn_scoped(scope, worker);
        started.map_err(|error| Error::system("start a thread", error))?;
    }
    Ok(sender)
}

fn run(count: usize, workers: usize, work: &(dyn Fn(usize) -> Result<()> + Sync)) -> Result<()> {
    let next = AtomicUsize::new(0);
    let failure = OnceLock::new();
    let worker = || {
        while failure.get().is_none() {
            let position = next.fetch_add(1, Ordering::Relaxed);
            if position >= count {
                break;
            }
            if let Err(error) = work(position) {
                failure.get_or_init(|| error);
            }
        }
    };
    // The scope passes a panic on to the caller.
    std::thread::scope(|scope| {
        for _ in 1..workers.min(count) {
            let thread = std::thread::Builder::new().name("repository request".to_owned());
            if let Err(error) = thread.spawn_scoped(scope, worker) {
                tracing::warn!(%error, "failed to start a thread; continuing with fewer");
                break;
            }
        }
        worker();
    });
    failure.into_inner().map_or(Ok(()), Err)
}
