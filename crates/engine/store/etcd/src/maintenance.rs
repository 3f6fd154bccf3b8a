//! etcd's Maintenance service (status, alarms, defragmentation, hashes, leader transfer), and the storage quota.

use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_store::{KeyRange, Op, RangeRequest, Store, StoreCommand, Txn};
use prost::Message;
use tonic::{Request, Response, Status};

use crate::cluster::truncate_id;
use crate::pb::alarm_request::AlarmAction;
use crate::replica::Replica;
use crate::{RpcResult, pb, request, response, status};

/// The etcd version that is reported and emulated. kube-apiserver requests watch progress only from 3.5.13 on.
pub(crate) const VERSION: &str = "3.5.21";
/// Key prefix of NOSPACE alarms, followed by the member ID. Storing alarms as keys makes them replicated and durable.
const ALARMS: &str = storage_key::ETCD_ALARMS;
/// Timeout for a physical compaction or a defragmentation.
const COMPACTION_DEADLINE: Duration = Duration::from_secs(300);
/// Number of keys read per page while hashing.
const HASH_KEYS: usize = 4096;

fn no_space(member_id: u64) -> pb::AlarmMember {
    pb::AlarmMember {
        member_id,
        alarm: pb::AlarmType::Nospace.into(),
    }
}

/// Hashes all keys at `revision`. Returns the first four bytes of the BLAKE3 hash of their protobuf encodings.
fn hash_at(store: &Store, revision: u64) -> Result<u32, Status> {
    let mut hasher = blake3::Hasher::new();
    let mut page = RangeRequest::new(KeyRange::all()).at(revision).limit(HASH_KEYS);
    loop {
        let read = store.range_page(&page).map_err(status::of_store)?;
        let next = read
            .kvs
            .last()
            .filter(|_| read.more)
            .and_then(|last| KeyRange::key(last.key.clone()).end);
        for kv in read.kvs {
            hasher.update(&response::key_value(kv).encode_length_delimited_to_vec());
        }
        match next {
            Some(next) => page.range.start = next,
            None => return Ok((truncate_id(hasher.finalize().as_bytes()) >> 32) as u32),
        }
    }
}

impl Replica {
    /// Returns the IDs of the members with an active NOSPACE alarm.
    fn alarmed(&self) -> Result<Vec<u64>, Status> {
        let read = self
            .store()
            .range(&RangeRequest::new(KeyRange::prefix(ALARMS)))
            .map_err(status::of_store)?;
        let member = |key: &[u8]| std::str::from_utf8(&key[ALARMS.len()..]).ok()?.parse().ok();
        Ok(read.kvs.iter().filter_map(|kv| member(&kv.key)).collect())
    }

    async fn set_alarm(&self, member: u64, is_raised: bool) -> Result<(), Status> {
        let key = format!("{ALARMS}{member}");
        let success = vec![if is_raised { Op::put(key, "{}") } else { Op::delete(key) }];
        self.propose(StoreCommand::Txn(Txn {
            success,
            ..Txn::default()
        }))
        .await?;
        self.linearize().await
    }

    /// Fails while a NOSPACE alarm is active. Raises the alarm if `growth_bytes` more would exceed the quota.
    pub(crate) async fn check_quota(&self, growth_bytes: u64) -> Result<(), Status> {
        if self.alarmed()?.is_empty() {
            let (bytes, quota_bytes) = (self.store().bytes(), self.options.quota_bytes);
            if bytes + growth_bytes <= quota_bytes {
                return Ok(());
            }
            tracing::warn!(
                bytes,
                quota_bytes,
                "etcd API storage quota exceeded; raising the NOSPACE alarm. Delete keys, compact, defragment, then disarm the alarm"
            );
            self.set_alarm(self.id(), true).await?;
        }
        Err(status::NO_SPACE.into())
    }

    /// Waits until compactions and defragmentations have finished on disk.
    pub(crate) async fn wait_for_compaction(&self) -> Result<(), Status> {
        self.blocking(|store| {
            if store.wait_for_compaction(COMPACTION_DEADLINE) {
                Ok(())
            } else {
                Err(status::TIMEOUT.into())
            }
        })
        .await
    }
}

#[tonic::async_trait]
impl pb::maintenance_server::Maintenance for Replica {
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> RpcResult<pb::AlarmResponse> {
        let req = request.into_inner();
        self.linearize().await?;
        let raised = self.alarmed()?;
        let members = match (req.action(), req.alarm()) {
            (AlarmAction::Get, pb::AlarmType::None | pb::AlarmType::Nospace) => raised,
            (AlarmAction::Activate, pb::AlarmType::Corrupt) => {
                return Err(Status::unimplemented("engenho: only the NOSPACE alarm is supported"));
            }
            (action, pb::AlarmType::Nospace) if action == AlarmAction::Activate || raised.contains(&req.member_id) => {
                self.set_alarm(req.member_id, action == AlarmAction::Activate).await?;
                vec![req.member_id]
            }
            _ => Vec::new(),
        };
        Ok(Response::new(pb::AlarmResponse {
            header: self.header(),
            alarms: members.into_iter().map(no_space).collect(),
        }))
    }

    async fn status(&self, _: Request<pb::StatusRequest>) -> RpcResult<pb::StatusResponse> {
        let consensus = self.client.consensus.status();
        let leader = consensus.leader.filter(|_| consensus.quorum);
        let mut errors: Vec<String> = self
            .alarmed()?
            .iter()
            .map(|member| format!("memberID:{member} alarm:NOSPACE "))
            .collect();
        errors.extend((!consensus.quorum).then(|| Status::from(status::NO_LEADER).message().to_owned()));
        let bytes = self.store().bytes().cast_signed();
        Ok(Response::new(pb::StatusResponse {
            header: self.header(),
            version: VERSION.to_owned(),
            db_size: bytes,
            db_size_in_use: bytes,
            db_size_quota: self.options.quota_bytes.cast_signed(),
            leader: leader.map_or(0, |leader| truncate_id(leader.as_bytes())),
            raft_index: consensus.applied,
            raft_applied_index: consensus.applied,
            raft_term: consensus.term,
            errors,
            is_learner: self
                .cluster
                .members()
                .iter()
                .any(|member| member.id == self.cluster.me() && !member.votes),
        }))
    }

    async fn defragment(&self, _: Request<pb::DefragmentRequest>) -> RpcResult<pb::DefragmentResponse> {
        self.store().defragment();
        self.wait_for_compaction().await?;
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }

    async fn hash(&self, _: Request<pb::HashRequest>) -> RpcResult<pb::HashResponse> {
        let pb::HashKvResponse { header, hash, .. } =
            self.hash_kv(Request::new(Default::default())).await?.into_inner();
        Ok(Response::new(pb::HashResponse { header, hash }))
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> RpcResult<pb::HashKvResponse> {
        let (now, compaction) = (self.store().revision(), self.store().compaction());
        let revision = request::revision(request.get_ref().revision).unwrap_or(now);
        Ok(Response::new(pb::HashKvResponse {
            hash: self.blocking(move |store| hash_at(store, revision)).await?,
            header: self.header_at(now.max(revision)),
            compact_revision: if compaction == 0 { -1 } else { compaction.cast_signed() },
            hash_revision: revision.cast_signed(),
        }))
    }

    async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> RpcResult<pb::MoveLeaderResponse> {
        if !self.client.consensus.status().is_leader {
            return Err(status::NOT_LEADER.into());
        }
        let wanted = request.get_ref().target_id;
        if wanted != self.id() {
            let heir = self
                .cluster
                .members()
                .into_iter()
                .find(|member| member.votes && truncate_id(member.id.as_bytes()) == wanted);
            let moved = self.cluster.move_leader(heir.ok_or(status::BAD_TRANSFEREE)?.id).await;
            moved.map_err(|reason| Status::unavailable(format!("engenho: {reason}")))?;
        }
        Ok(Response::new(pb::MoveLeaderResponse {
            header: self.header().filter(|_| wanted != self.id()),
        }))
    }
}
