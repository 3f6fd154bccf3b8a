//! Clients as they are, and as they should not be, against processes of this machine.

mod commands;
mod hostile;
mod kubectl;
mod ports;
mod server;
mod spdy;

use std::future::Future;
use std::time::Duration;

/// So long anything may take on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

async fn in_time<T>(what: &str, done: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(DEADLINE, done).await;
    done.unwrap_or_else(|_| panic!("never: {what}"))
}

/// Bytes that repeat late, so that pieces in a wrong order are noticed.
fn noise(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 31 / 7) as u8).collect()
}
