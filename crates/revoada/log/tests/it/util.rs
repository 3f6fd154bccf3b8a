//! Shared test helpers.

use std::io;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use foundation::Wait;
use revoada_log::{Completion, Log, LogOptions, WriterMode};

pub(crate) const DIR: &str = "/data/log";

pub(crate) fn dir() -> &'static Path {
    Path::new(DIR)
}

/// Returns options with small segments, a small cache and no writer thread.
pub(crate) fn inline() -> LogOptions {
    LogOptions {
        segment_bytes: 2048,
        cache_bytes: 256,
        writer: WriterMode::Inline,
        ..LogOptions::default()
    }
}

pub(crate) fn threaded() -> LogOptions {
    LogOptions {
        writer: WriterMode::Thread,
        ..inline()
    }
}

/// Returns a completion callback and the receiver of its result.
pub(crate) fn done() -> (Completion, mpsc::Receiver<io::Result<()>>) {
    let (send, receive) = mpsc::sync_channel(1);
    (
        Box::new(move |result| {
            let _ = send.send(result);
        }),
        receive,
    )
}

pub(crate) fn wait(receive: mpsc::Receiver<io::Result<()>>) -> io::Result<()> {
    receive
        .recv_timeout(Duration::from_secs(10))
        .expect("no completion within 10 s")
}

/// Makes a call and waits for its completion.
pub(crate) fn sync(call: impl FnOnce(Completion)) -> io::Result<()> {
    let (done, receive) = done();
    call(done);
    wait(receive)
}

pub(crate) fn entry(index: u64, salt: u64, len: usize) -> (u64, Bytes) {
    let data: Vec<u8> = (0..len as u64).map(|at| (index * 31 + salt * 7 + at) as u8).collect();
    (index, data.into())
}

pub(crate) fn all(log: &Log) -> Vec<(u64, Bytes)> {
    log.read(0..u64::MAX, usize::MAX).expect("log reads")
}

pub(crate) fn eventually(what: &str, check: impl FnMut() -> bool) {
    let wait = Wait::new(what, Duration::from_secs(10)).every(Duration::from_millis(1));
    wait.block_until_true(check).unwrap();
}
