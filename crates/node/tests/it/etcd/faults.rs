//! Linearizability and watch completeness while leaders are killed and partitioned.
//!
//! Every response has a revision, so the checker does not have to search for an order. It verifies that this order
//! agrees with real time, and that each response matches the watch events up to its revision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use bytes::Bytes;
use engenho_etcd_wire::{etcdserverpb as pb, mvccpb};
use engenho_harness::etcd::Channel;
use engenho_harness::{Cluster, ClusterBuilder, MemberProcess, NetnsTestbed, eventually};
use parking_lot::Mutex;
use pb::request_op::Request;
use tokio::task::JoinSet;

use super::{AFTER, FIRST, SeededRng, changed_at, follow, revision, touch};
use crate::support::{READY, RESUME, SETTLED, binary, side_by_side};

type State = BTreeMap<Bytes, mvccpb::KeyValue>;

#[derive(Debug, Clone)]
enum Operation {
    Read(Vec<mvccpb::KeyValue>),
    /// A put, conditional on the key's `mod_revision` if `unless_changed` is set.
    Put {
        put: pb::PutRequest,
        unless_changed: Option<i64>,
        succeeded: bool,
    },
    Deleted(Bytes, i64),
    Revoked(i64),
}

/// A call that got a response.
#[derive(Debug, Clone)]
struct Call {
    began: Instant,
    ended: Instant,
    revision: i64,
    operation: Operation,
}

struct Client {
    channel: Channel,
    rng: SeededRng,
    seen: Vec<mvccpb::KeyValue>,
    lease: i64,
}

impl Client {
    async fn call(&mut self, value: Bytes) -> Result<(Option<pb::ResponseHeader>, Operation), tonic::Status> {
        let (mut kv, mut leases) = (
            pb::kv_client::KvClient::new(self.channel.clone()),
            pb::lease_client::LeaseClient::new(self.channel.clone()),
        );
        if self.lease == 0 {
            self.lease = leases
                .lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3_600 })
                .await?
                .into_inner()
                .id;
        }
        let key = self.rng.key();
        let put = pb::PutRequest {
            key: key.clone(),
            value,
            lease: self.lease * self.rng.below(2),
            ..Default::default()
        };
        Ok(match self.rng.below(12) {
            0 => {
                let id = std::mem::take(&mut self.lease);
                (
                    leases
                        .lease_revoke(pb::LeaseRevokeRequest { id })
                        .await?
                        .into_inner()
                        .header,
                    Operation::Revoked(id),
                )
            }
            1 => {
                let done = kv
                    .delete_range(pb::DeleteRangeRequest {
                        key: key.clone(),
                        ..Default::default()
                    })
                    .await?
                    .into_inner();
                (done.header, Operation::Deleted(key, done.deleted))
            }
            2..=4 => (
                kv.put(put.clone()).await?.into_inner().header,
                Operation::Put {
                    put,
                    unless_changed: None,
                    succeeded: true,
                },
            ),
            5..=7 => {
                let seen = self
                    .seen
                    .iter()
                    .find(|kv| kv.key == key)
                    .map_or(0, |kv| kv.mod_revision);
                let target_union = Some(pb::compare::TargetUnion::ModRevision(seen));
                let compare = vec![pb::Compare {
                    key,
                    target: pb::compare::CompareTarget::Mod.into(),
                    target_union,
                    ..Default::default()
                }];
                let success = vec![pb::RequestOp {
                    request: Some(Request::RequestPut(put.clone())),
                }];
                let done = kv
                    .txn(pb::TxnRequest {
                        compare,
                        success,
                        failure: Vec::new(),
                    })
                    .await?
                    .into_inner();
                (
                    done.header,
                    Operation::Put {
                        put,
                        unless_changed: Some(seen),
                        succeeded: done.succeeded,
                    },
                )
            }
            _ => {
                let read = kv
                    .range(pb::RangeRequest {
                        key: FIRST.into(),
                        range_end: AFTER.into(),
                        ..Default::default()
                    })
                    .await?
                    .into_inner();
                self.seen.clone_from(&read.kvs);
                (read.header, Operation::Read(read.kvs))
            }
        })
    }

    async fn run(mut self, name: usize, calls: Arc<Mutex<Vec<Call>>>) {
        let mut pace = tokio::time::interval(std::time::Duration::from_millis(100));
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for number in 0..u32::MAX {
            pace.tick().await;
            let began = Instant::now();
            // A short timeout, so that a partitioned member keeps getting requests.
            if let Ok(Ok((header, operation))) =
                tokio::time::timeout(RESUME / 10, self.call(format!("{name}-{number}").into())).await
            {
                calls.lock().push(Call {
                    began,
                    ended: Instant::now(),
                    revision: revision(header),
                    operation,
                });
            }
        }
    }
}

fn check(calls: &[Call], events: &[mvccpb::Event]) -> anyhow::Result<()> {
    let (mut states, mut state, mut values) = (BTreeMap::new(), State::new(), BTreeSet::new());
    for event in events {
        let kv = event.kv.clone().context("an event without a key")?;
        let before = match event.r#type() {
            mvccpb::event::EventType::Delete => state.remove(&kv.key),
            mvccpb::event::EventType::Put => {
                ensure!(values.insert(kv.value.clone()), "written twice: {kv:?}");
                state.insert(kv.key.clone(), kv)
            }
        };
        ensure!(before == event.prev_kv, "an event is missing before {event:?}");
        states.insert(changed_at(event), state.clone());
    }
    let at = |revision: i64| {
        states
            .range(..=revision)
            .next_back()
            .map(|(_, state)| state.clone())
            .unwrap_or_default()
    };
    for call in calls {
        let wrote = matches!(
            call.operation,
            Operation::Put { succeeded: true, .. } | Operation::Deleted(_, 1..)
        );
        let (before, after) = (at(call.revision - i64::from(wrote)), at(call.revision));
        let fits = match &call.operation {
            Operation::Read(kvs) => after.values().eq(kvs),
            Operation::Put {
                put,
                unless_changed,
                succeeded,
            } => {
                let holds =
                    unless_changed.is_none_or(|seen| seen == before.get(&put.key).map_or(0, |kv| kv.mod_revision));
                let is_there = after
                    .get(&put.key)
                    .is_some_and(|kv| (&kv.value, kv.lease, kv.mod_revision) == (&put.value, put.lease, call.revision));
                [holds, is_there, values.contains(&put.value)] == [*succeeded; 3]
            }
            Operation::Deleted(key, _) => before.contains_key(key) == wrote && !after.contains_key(key),
            Operation::Revoked(id) => after.values().all(|kv| kv.lease != *id),
        };
        ensure!(fits, "{call:?} does not fit {before:?}");
        let newer = calls
            .iter()
            .find(|earlier| earlier.ended < call.began && earlier.revision + i64::from(wrote) > call.revision);
        ensure!(newer.is_none(), "{call:?} began after {newer:?}");
    }
    Ok(())
}

/// Starts three voters and the worker `n4`, in separate network namespaces if those are available.
async fn start() -> anyhow::Result<(Cluster, Option<NetnsTestbed>)> {
    let (cluster, ground) = match NetnsTestbed::missing() {
        Some(reason) => {
            eprintln!("leaders are only killed, not cut off: {reason}");
            (Cluster::start(binary(), 4).await?, None)
        }
        None => {
            let mut cluster = Cluster::empty(binary())?;
            let ground = NetnsTestbed::new(4, cluster.root())?;
            ClusterBuilder::on(&ground).grow(&mut cluster, 4).await?;
            (cluster, Some(ground))
        }
    };
    cluster.running()?.cli(&["demote", "n4", "--worker"]).await?.ok()?;
    let has_shape = |status: &engenho_harness::StatusReport| {
        (status.names_of("voter").len() == 3 && status.transitions.is_empty())
            .then_some(())
            .ok_or_else(|| format!("{status:?}"))
    };
    cluster.running()?.until("three vote", SETTLED, has_shape).await?;
    Ok((cluster, ground))
}

#[test]
fn calls_are_linearizable_and_watches_complete_under_leader_faults() {
    side_by_side(async || {
        let (mut cluster, ground) = start().await?;
        let channels: Vec<Channel> = cluster
            .members
            .iter()
            .map(MemberProcess::etcd)
            .collect::<anyhow::Result<_>>()?;
        let (calls, mut clients, mut watches) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new(), JoinSet::new());
        for (name, channel) in channels.iter().cycle().take(8).enumerate() {
            let client = Client {
                channel: channel.clone(),
                rng: SeededRng::new(name),
                seen: Vec::new(),
                lease: 0,
            };
            clients.spawn(client.run(name, Arc::clone(&calls)));
        }
        for channel in channels.clone() {
            watches.spawn(async move {
                let (mut events, mut pace) = (Vec::new(), tokio::time::interval(RESUME / 50));
                while follow(&channel, &mut events).await.is_err() {
                    pace.tick().await;
                }
                events
            });
        }
        let go_on = async || {
            let wanted = calls.lock().len() + 150;
            eventually("calls are answered", SETTLED, async || {
                (calls.lock().len() >= wanted).then_some(()).context("too few")
            })
            .await
        };
        for round in 0..4 {
            go_on().await?;
            let leader = eventually("there is a leader", SETTLED, async || cluster.leader().await).await?;
            if let Some(ground) = ground.as_ref().filter(|_| round % 2 == 1) {
                ground.link(&leader, false)?;
                go_on().await?;
                ground.link(&leader, true)?;
            } else {
                let leader = cluster.member_mut(&leader)?;
                leader.kill().await?;
                go_on().await?;
                leader.up()?;
                leader.ready(READY).await?;
            }
        }
        go_on().await?;
        clients.shutdown().await;
        eventually("the last write", SETTLED, async || touch(&channels[0], FIRST).await).await?;

        let histories = tokio::time::timeout(SETTLED, watches.join_all())
            .await
            .context("watches do not get to the end")?;
        let (events, mut calls) = (&histories[0], calls.lock().clone());
        ensure!(histories.iter().all(|other| other == events), "watches differ");
        check(&calls, events)?;
        for event in events.iter().step_by(50) {
            let mut hashes = BTreeSet::new();
            for channel in &channels {
                let mut maintenance = pb::maintenance_client::MaintenanceClient::new(channel.clone());
                hashes.insert(
                    maintenance
                        .hash_kv(pb::HashKvRequest {
                            revision: changed_at(event),
                        })
                        .await?
                        .into_inner()
                        .hash,
                );
            }
            ensure!(hashes.len() == 1, "replicas differ at {event:?}");
        }
        // Test the checker itself: it must reject a stale response at the end of the history.
        calls.push(Call {
            began: Instant::now(),
            ended: Instant::now(),
            ..calls[0].clone()
        });
        ensure!(check(&calls, events).is_err(), "a stale answer passes");
        cluster.kill_all().await?;
        drop(ground);
        cluster.finish().await
    });
}
