//! The services over one store in this process. Keys and transactions are compared with etcd itself by the tests of the binary.

mod connection;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_etcd::{Cluster, ClusterMember, Etcd, EtcdOptions};
use engenho_etcd_wire::etcdserverpb::kv_client::KvClient;
use engenho_etcd_wire::etcdserverpb::lease_client::LeaseClient;
use engenho_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use engenho_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use engenho_etcd_wire::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use engenho_store::{NestedTxn, Op, StoreClient, StoreOptions, Txn, testing};
use revoada_core::{ClusterId, MemberId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

const DEADLINE: Duration = Duration::from_secs(30);

struct Alone;

#[async_trait::async_trait]
impl Cluster for Alone {
    fn id(&self) -> ClusterId {
        ClusterId([1; 32])
    }

    fn me(&self) -> MemberId {
        MemberId([2; 32])
    }

    fn members(&self) -> Vec<ClusterMember> {
        Vec::new()
    }

    async fn move_leader(&self, _: MemberId) -> Result<(), String> {
        Err("it is alone".to_owned())
    }
}

struct World {
    etcd: Etcd,
    client: StoreClient,
    _dir: tempfile::TempDir,
}

struct Watching(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>);

impl Watching {
    async fn ask(&mut self, asked: RequestUnion) -> pb::WatchResponse {
        self.0
            .send(pb::WatchRequest {
                request_union: Some(asked),
            })
            .await
            .unwrap();
        self.next().await
    }

    async fn next(&mut self) -> pb::WatchResponse {
        tokio::time::timeout(DEADLINE, self.1.message())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
    }
}

impl World {
    fn new(options: EtcdOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let client = testing::client_with(StoreOptions {
            ring_events_max: 4,
            ..StoreOptions::with_history(dir.path())
        });
        let (etcd, commits) = Etcd::new(client.clone(), Arc::new(Alone), options);
        tokio::spawn(commits);
        Self {
            etcd,
            client,
            _dir: dir,
        }
    }

    async fn put(&self, key: impl Into<Bytes>, bytes: usize) -> Result<i64, Status> {
        let put = pb::PutRequest {
            key: key.into(),
            value: vec![7; bytes].into(),
            ..Default::default()
        };
        Ok(KvClient::new(self.etcd.clone())
            .put(put)
            .await?
            .into_inner()
            .header
            .unwrap()
            .revision)
    }

    async fn delete(&self, key: &'static str, end: &'static str) -> Result<i64, Status> {
        let delete = pb::DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        };
        Ok(KvClient::new(self.etcd.clone())
            .delete_range(delete)
            .await?
            .into_inner()
            .deleted)
    }

    async fn compact(&self, revision: i64) {
        KvClient::new(self.etcd.clone())
            .compact(pb::CompactionRequest {
                revision,
                physical: true,
            })
            .await
            .unwrap();
    }

    async fn watch(&self, asked: pb::WatchCreateRequest) -> Watching {
        let (requests, sent) = mpsc::channel(4);
        let answers = pb::watch_client::WatchClient::new(self.etcd.clone())
            .watch(ReceiverStream::new(sent))
            .await
            .unwrap();
        let mut watching = Watching(requests, answers.into_inner());
        assert!(watching.ask(RequestUnion::CreateRequest(asked)).await.created);
        watching
    }
}

fn all_from(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision,
        ..Default::default()
    }
}

#[tokio::test]
async fn writes_that_wait_share_an_entry_and_have_revisions_of_their_own() {
    let world = World::new(EtcdOptions::default());
    let mut revisions = futures_util::future::try_join_all((0..200).map(|_| world.put("k", 1)))
        .await
        .unwrap();
    revisions.sort_unstable();
    assert_eq!(revisions, (2..202).collect::<Vec<_>>());
    assert!(world.client.consensus.status().applied < 20);
}

#[test]
fn transactions_that_make_no_tree_are_refused() {
    let naming = |inner: &&[usize]| Txn {
        success: inner.iter().copied().map(Op::Txn).collect(),
        ..Txn::default()
    };
    let is_tree = |txns: &[&[usize]]| NestedTxn(txns.iter().map(naming).collect()).validate(128).is_ok();
    assert!(is_tree(&[&[2, 1], &[3], &[], &[]]));
    assert!(
        !is_tree(&[]) && !is_tree(&[&[0]]) && !is_tree(&[&[1]]) && !is_tree(&[&[1, 1], &[]]) && !is_tree(&[&[], &[]])
    );
}

#[tokio::test]
async fn objects_of_the_cluster_are_read_only() {
    let world = World::new(EtcdOptions::default());
    let success = ["/a", "/registry/core/pods/p", "/z"].map(|key| Op::put(key, "")).into();
    world
        .client
        .txn(
            Txn {
                success,
                ..Txn::default()
            },
            None,
            DEADLINE,
        )
        .await
        .unwrap();
    assert_eq!(
        world.put("/registry/x", 1).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    for (key, end) in [
        ("/registry/core/pods/p", ""),
        ("/registry", "/registrz"),
        ("/a", "/registry/d"),
        ("/registry/a", "\0"),
    ] {
        assert_eq!(world.delete(key, end).await.unwrap_err().code(), Code::PermissionDenied);
    }
    assert_eq!(
        (world.delete("\0", "\0").await.unwrap(), world.client.store.stats().keys),
        (2, 1)
    );
    World::new(EtcdOptions {
        registry_writes: true,
        ..EtcdOptions::default()
    })
    .put("/registry/x", 1)
    .await
    .unwrap();
}

#[tokio::test]
async fn a_full_store_takes_deletions_and_goes_on_when_it_is_disarmed() {
    let world = World::new(EtcdOptions {
        quota_bytes: 1 << 20,
        ..EtcdOptions::default()
    });
    let revision = world.put("a", 600_000).await.unwrap();
    assert_eq!(
        world.put("b", 600_000).await.unwrap_err().message(),
        "etcdserver: mvcc: database space exceeded"
    );
    world.delete("a", "").await.unwrap();
    world.compact(revision + 2).await;
    let mut maintenance = MaintenanceClient::new(world.etcd.clone());
    maintenance.defragment(pb::DefragmentRequest {}).await.unwrap();
    assert_eq!(world.put("b", 1).await.unwrap_err().code(), Code::ResourceExhausted);
    let pb::AlarmMember { member_id, alarm } = maintenance
        .alarm(pb::AlarmRequest::default())
        .await
        .unwrap()
        .into_inner()
        .alarms[0];
    maintenance
        .alarm(pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Deactivate.into(),
            member_id,
            alarm,
        })
        .await
        .unwrap();
    world.put("b", 600_000).await.unwrap();
}

#[tokio::test]
async fn a_watch_begins_at_the_compaction_and_tells_progress_after_its_events() {
    let world = World::new(EtcdOptions {
        progress_interval: Duration::from_millis(50),
        ..EtcdOptions::default()
    });
    for _ in 0..30 {
        world.put("k", 1).await.unwrap();
    }
    world.compact(10).await;
    let late = world.watch(all_from(9)).await.next().await;
    assert_eq!((late.canceled, late.compact_revision), (true, 10));

    let mut watching = world.watch(all_from(10)).await;
    let events = watching
        .ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
        .await
        .events;
    assert!(
        events
            .into_iter()
            .map(|event| event.kv.unwrap().mod_revision)
            .eq(10..=31)
    );
    let progress = watching.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 31));
    assert!(
        watching
            .ask(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }))
            .await
            .canceled
    );

    let no_puts = vec![pb::watch_create_request::FilterType::Noput.into()];
    let quiet = world
        .watch(pb::WatchCreateRequest {
            progress_notify: true,
            filters: no_puts,
            watch_id: 7,
            ..all_from(10)
        })
        .await
        .next()
        .await;
    assert_eq!(
        (quiet.watch_id, quiet.events.len(), quiet.header.unwrap().revision),
        (7, 0, 31)
    );
}

#[tokio::test]
async fn a_revision_is_divided_only_for_those_who_take_fragments() {
    let world = World::new(EtcdOptions::default());
    for key in ["a", "b"] {
        world.put(key, 1 << 20).await.unwrap();
    }
    world.delete("a", "c").await.unwrap();
    for (fragment, answers) in [(false, vec![(2, false)]), (true, vec![(1, true), (1, false)])] {
        let mut watching = world
            .watch(pb::WatchCreateRequest {
                fragment,
                prev_kv: true,
                ..all_from(4)
            })
            .await;
        for expected in answers {
            let answer = watching.next().await;
            assert_eq!((answer.events.len(), answer.fragment), expected);
        }
    }
}

#[tokio::test]
async fn a_lock_goes_to_the_next_who_still_waits() {
    let world = World::new(EtcdOptions::default());
    let (mut leases, mut queue) = (LeaseClient::new(world.etcd.clone()), world.watch(all_from(0)).await);
    let mut contenders = Vec::new();
    for lease in 1..=3 {
        leases
            .lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 60 })
            .await
            .unwrap();
        let mut locks = lock::lock_client::LockClient::new(world.etcd.clone());
        contenders.push(tokio::spawn(async move {
            locks
                .lock(lock::LockRequest {
                    name: "l".into(),
                    lease,
                })
                .await
                .unwrap()
                .into_inner()
                .key
        }));
        queue.next().await;
    }
    assert_eq!(contenders.remove(0).await.unwrap(), "l/1");
    contenders.remove(0).abort();
    assert_eq!(queue.next().await.events[0].kv.as_ref().unwrap().key, "l/2");
    assert!(!contenders[0].is_finished());
    leases.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.unwrap();
    assert_eq!(contenders.remove(0).await.unwrap(), "l/3");
}

#[tokio::test]
async fn observers_hear_all_that_leaders_proclaim() {
    let world = World::new(EtcdOptions::default());
    let mut elections = election::election_client::ElectionClient::new(world.etcd.clone());
    let campaign = |value: &'static str| election::CampaignRequest {
        name: "e".into(),
        lease: 0,
        value: value.into(),
    };
    let mut observed = elections
        .observe(election::LeaderRequest { name: "e".into() })
        .await
        .unwrap()
        .into_inner();
    let leader = elections.campaign(campaign("a")).await.unwrap().into_inner().leader;
    assert_eq!(observed.message().await.unwrap().unwrap().kv.unwrap().value, "a");
    let proclaim = |value: &'static str| election::ProclaimRequest {
        leader: leader.clone(),
        value: value.into(),
    };
    for value in ["b", "c"] {
        elections.proclaim(proclaim(value)).await.unwrap();
    }
    elections
        .resign(election::ResignRequest { leader: leader.clone() })
        .await
        .unwrap();
    assert_eq!(
        elections.proclaim(proclaim("late")).await.unwrap_err().message(),
        "election: not leader"
    );
    elections.campaign(campaign("d")).await.unwrap();
    for value in ["b", "c", "d"] {
        assert_eq!(observed.message().await.unwrap().unwrap().kv.unwrap().value, value);
    }
}

#[tokio::test]
async fn a_transaction_that_would_answer_too_much_does_nothing() {
    let world = World::new(EtcdOptions::default());
    world.put("k", 1 << 20).await.unwrap();
    let success = std::iter::repeat_n(Op::get("k"), 60).chain([Op::delete("k")]).collect();
    let refused = world
        .client
        .txn(
            Txn {
                success,
                ..Txn::default()
            },
            None,
            DEADLINE,
        )
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("the answer would have") && world.client.store.get(b"k").is_some());
}

#[tokio::test]
async fn reflection_names_the_services() {
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::{ServerReflectionRequest, server_reflection_client::ServerReflectionClient};
    let asked = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(World::new(EtcdOptions::default()).etcd);
    let answers = client.server_reflection_info(tokio_stream::once(asked)).await;
    let listed = format!("{:?}", answers.unwrap().into_inner().message().await.unwrap());
    for service in ["etcdserverpb.KV", "v3lockpb.Lock", "grpc.health.v1.Health"] {
        assert!(listed.contains(service), "{listed}");
    }
}
