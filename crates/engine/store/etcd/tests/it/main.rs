//! In-process tests of the etcd services. The binary's differential tests compare the KV service with a real etcd.

#![allow(clippy::disallowed_methods)]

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

struct SingleMember;

#[async_trait::async_trait]
impl Cluster for SingleMember {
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
        Err("the cluster has only one member".to_owned())
    }
}

struct Fixture {
    etcd: Etcd,
    client: StoreClient,
    _dir: tempfile::TempDir,
}

struct WatchSession(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>);

impl WatchSession {
    async fn ask(&mut self, req: RequestUnion) -> pb::WatchResponse {
        self.0
            .send(pb::WatchRequest {
                request_union: Some(req),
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

impl Fixture {
    fn new(options: EtcdOptions) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let client = testing::client_with(StoreOptions {
            ring_events_max: 4,
            ..StoreOptions::with_history(dir.path())
        });
        let (etcd, commits) = Etcd::new(client.clone(), Arc::new(SingleMember), options);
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

    async fn watch(&self, req: pb::WatchCreateRequest) -> WatchSession {
        let (requests, sent) = mpsc::channel(4);
        let answers = pb::watch_client::WatchClient::new(self.etcd.clone())
            .watch(ReceiverStream::new(sent))
            .await
            .unwrap();
        let mut session = WatchSession(requests, answers.into_inner());
        assert!(session.ask(RequestUnion::CreateRequest(req)).await.created);
        session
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
async fn concurrent_writes_share_log_entries_and_get_distinct_revisions() {
    let fixture = Fixture::new(EtcdOptions::default());
    let mut revisions = futures_util::future::try_join_all((0..200).map(|_| fixture.put("k", 1)))
        .await
        .unwrap();
    revisions.sort_unstable();
    assert_eq!(revisions, (2..202).collect::<Vec<_>>());
    assert!(fixture.client.consensus.status().applied < 20);
}

#[test]
fn nested_txns_must_form_a_tree() {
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
async fn registry_keys_are_read_only_by_default() {
    let fixture = Fixture::new(EtcdOptions::default());
    let success = ["/a", "/registry/core/pods/p", "/z"].map(|key| Op::put(key, "")).into();
    fixture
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
        fixture.put("/registry/x", 1).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    for (key, end) in [
        ("/registry/core/pods/p", ""),
        ("/registry", "/registrz"),
        ("/a", "/registry/d"),
        ("/registry/a", "\0"),
    ] {
        assert_eq!(
            fixture.delete(key, end).await.unwrap_err().code(),
            Code::PermissionDenied
        );
    }
    assert_eq!(
        (
            fixture.delete("\0", "\0").await.unwrap(),
            fixture.client.store.stats().keys
        ),
        (2, 1)
    );
    Fixture::new(EtcdOptions {
        registry_writes: true,
        ..EtcdOptions::default()
    })
    .put("/registry/x", 1)
    .await
    .unwrap();
}

#[tokio::test]
async fn nospace_alarm_allows_deletes_and_blocks_puts_until_disarmed() {
    let fixture = Fixture::new(EtcdOptions {
        quota_bytes: 1 << 20,
        ..EtcdOptions::default()
    });
    let revision = fixture.put("a", 600_000).await.unwrap();
    assert_eq!(
        fixture.put("b", 600_000).await.unwrap_err().message(),
        "etcdserver: mvcc: database space exceeded"
    );
    fixture.delete("a", "").await.unwrap();
    fixture.compact(revision + 2).await;
    let mut maintenance = MaintenanceClient::new(fixture.etcd.clone());
    maintenance.defragment(pb::DefragmentRequest {}).await.unwrap();
    assert_eq!(fixture.put("b", 1).await.unwrap_err().code(), Code::ResourceExhausted);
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
    fixture.put("b", 600_000).await.unwrap();
}

#[tokio::test]
async fn watch_starts_at_the_compacted_revision_and_reports_progress_after_events() {
    let fixture = Fixture::new(EtcdOptions {
        progress_interval: Duration::from_millis(50),
        ..EtcdOptions::default()
    });
    for _ in 0..30 {
        fixture.put("k", 1).await.unwrap();
    }
    fixture.compact(10).await;
    let late = fixture.watch(all_from(9)).await.next().await;
    assert_eq!((late.canceled, late.compact_revision), (true, 10));

    let mut session = fixture.watch(all_from(10)).await;
    let events = session
        .ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
        .await
        .events;
    assert!(
        events
            .into_iter()
            .map(|event| event.kv.unwrap().mod_revision)
            .eq(10..=31)
    );
    let progress = session.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 31));
    assert!(
        session
            .ask(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }))
            .await
            .canceled
    );

    let no_puts = vec![pb::watch_create_request::FilterType::Noput.into()];
    let quiet = fixture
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
async fn watch_splits_a_revision_only_with_fragment() {
    let fixture = Fixture::new(EtcdOptions::default());
    for key in ["a", "b"] {
        fixture.put(key, 1 << 20).await.unwrap();
    }
    fixture.delete("a", "c").await.unwrap();
    for (fragment, answers) in [(false, vec![(2, false)]), (true, vec![(1, true), (1, false)])] {
        let mut session = fixture
            .watch(pb::WatchCreateRequest {
                fragment,
                prev_kv: true,
                ..all_from(4)
            })
            .await;
        for expected in answers {
            let answer = session.next().await;
            assert_eq!((answer.events.len(), answer.fragment), expected);
        }
    }
}

#[tokio::test]
async fn lock_skips_contenders_that_disconnected() {
    let fixture = Fixture::new(EtcdOptions::default());
    let (mut leases, mut queue) = (LeaseClient::new(fixture.etcd.clone()), fixture.watch(all_from(0)).await);
    let mut contenders = Vec::new();
    for lease in 1..=3 {
        leases
            .lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 60 })
            .await
            .unwrap();
        let mut locks = lock::lock_client::LockClient::new(fixture.etcd.clone());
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
async fn election_observer_receives_every_proclaimed_value() {
    let fixture = Fixture::new(EtcdOptions::default());
    let mut elections = election::election_client::ElectionClient::new(fixture.etcd.clone());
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
async fn txn_with_an_oversized_response_has_no_effect() {
    let fixture = Fixture::new(EtcdOptions::default());
    fixture.put("k", 1 << 20).await.unwrap();
    let success = std::iter::repeat_n(Op::get("k"), 60).chain([Op::delete("k")]).collect();
    let refused = fixture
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
    assert!(refused.to_string().contains("the response would exceed") && fixture.client.store.get(b"k").is_some());
}

#[tokio::test]
async fn reflection_lists_the_services() {
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::{ServerReflectionRequest, server_reflection_client::ServerReflectionClient};
    let req = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(Fixture::new(EtcdOptions::default()).etcd);
    let answers = client.server_reflection_info(tokio_stream::once(req)).await;
    let listed = format!("{:?}", answers.unwrap().into_inner().message().await.unwrap());
    for service in ["etcdserverpb.KV", "v3lockpb.Lock", "grpc.health.v1.Health"] {
        assert!(listed.contains(service), "{listed}");
    }
}

#[tokio::test]
async fn kubernetes_object_gets_its_revision_as_resource_version() {
    const KEY: &str = "/registry/x";
    let fixture = Fixture::new(EtcdOptions {
        registry_writes: true,
        ..EtcdOptions::default()
    });
    let mut kv = KvClient::new(fixture.etcd.clone());
    let stored = |key: &str| fixture.client.store.get(key.as_bytes()).unwrap();
    for stale in ["", r#", "resourceVersion": "99""#] {
        let sent = format!(r#"{{"a\"": [1], "apiVersion": "v1", "kind": "K", "metadata": {{"name": "x"{stale}}}}}"#);
        let put = |key: &'static str, ignore_lease| pb::PutRequest {
            key: key.into(),
            value: sent.clone().into(),
            ignore_lease,
            ..Default::default()
        };
        kv.put(put(KEY, false)).await.unwrap();
        let expected = r#"{"kind":"K","apiVersion":"v1","metadata":{"resourceVersion":"N","name":"x"},"a\"":[1]}"#;
        assert_eq!(
            stored(KEY).value,
            expected.replace('N', &stored(KEY).mod_revision.to_string())
        );
        assert_eq!(kv.put(put(KEY, true)).await.unwrap_err().code(), Code::InvalidArgument);
        kv.put(put("/other/x", false)).await.unwrap();
        assert_eq!(stored("/other/x").value, sent);
    }
}
