//! The etcd v3 API: differential tests against etcd, linearizability under faults, and etcdctl and kube-apiserver as
//! clients.

mod differential;
mod faults;
mod programs;

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use engenho_etcd_wire::{etcdserverpb as pb, mvccpb};
use engenho_harness::etcd::Channel;

/// Bounds of the key range that the tests use.
const FIRST: &str = "k";
const AFTER: &str = "l";

/// A deterministic random number generator.
struct SeededRng(blake3::OutputReader);

impl SeededRng {
    fn new(seed: usize) -> Self {
        Self(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof())
    }

    fn below(&mut self, bound: u8) -> i64 {
        let mut byte = [0];
        self.0.fill(&mut byte);
        i64::from(byte[0] % bound)
    }

    fn one_in(&mut self, bound: u8) -> bool {
        self.below(bound) == 0
    }

    fn key(&mut self) -> Bytes {
        format!("{FIRST}{}", self.below(8)).into()
    }
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn changed_at(event: &mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Writes a key and returns the revision.
async fn touch(channel: &Channel, key: &'static str) -> anyhow::Result<i64> {
    let put = pb::PutRequest {
        key: key.into(),
        ..Default::default()
    };
    Ok(revision(
        pb::kv_client::KvClient::new(channel.clone())
            .put(put)
            .await?
            .into_inner()
            .header,
    ))
}

/// Appends the watch events that follow those in `events`, up to the write of [`FIRST`] that ends a test.
async fn follow(channel: &Channel, events: &mut Vec<mvccpb::Event>) -> anyhow::Result<()> {
    let create = pb::WatchCreateRequest {
        key: FIRST.into(),
        range_end: AFTER.into(),
        start_revision: events.last().map_or(0, changed_at) + 1,
        prev_kv: true,
        ..Default::default()
    };
    let asked = futures_util::stream::iter([pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    }]);
    let mut answers = pb::watch_client::WatchClient::new(channel.clone())
        .watch(asked)
        .await?
        .into_inner();
    let is_end = |event: &mvccpb::Event| event.kv.as_ref().is_some_and(|kv| kv.key == FIRST);
    while !events.last().is_some_and(is_end) {
        let answer = tokio::time::timeout(Duration::from_secs(10), answers.message())
            .await??
            .context("the watch ended")?;
        ensure!(!answer.canceled, "{answer:?}");
        let is_next = |first| changed_at(first) > events.last().map_or(0, changed_at);
        assert!(
            answer.events.first().is_none_or(is_next),
            "a revision came twice, or in parts"
        );
        // A call that its client abandoned can still commit after the end, and arrive in the same response.
        let count = answer.events.iter().position(is_end).map_or(usize::MAX, |at| at + 1);
        events.extend(answer.events.into_iter().take(count));
    }
    Ok(())
}
