//! The handlers of the admin API's calls on a running member.

mod access;
pub mod controllers;
mod findings;
mod images;
mod keys;
mod links;
mod memo;
mod nodes;
mod pod_encryption;
mod recovery;
mod remote;
#[cfg(test)]
mod route_tests;
mod store_size;
mod survival;
mod virtual_ips;
mod volume_backups;
mod volumes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_admin::Handlers;
use engenho_admin::access::{AccessLists, AccessReply, AccessRequest, ExpelReply, ExpelRequest, ListAccess};
use engenho_admin::api::{
    ChangeRole, CheckLeave, Diagnostics, Failure, FailureKind, FullStatus, GetDiagnostics, GetFormation, GetStatus,
    Invite, KubeconfigReply, KubeconfigRequest, Leave, PlanRecovery, Recover, RecoverReply, RoleRequest, SetFormation,
    SnapshotRequest, StoreStatus, TicketReply, TicketRequest, UpgradeRequest,
};
use engenho_admin::chain::{GetAttachments, GetChain, IssueReceipts, ScanCompliance};
use engenho_admin::keys::{GetKeys, GetPassphrase, KeysRequest, KeysStatus, ListPassphrases};
use engenho_admin::kubernetes::{KubernetesRequest, KubernetesUpgrade};
use engenho_admin::release::ReleaseRequest;
use engenho_admin::replicas::Removal;
use engenho_backup::{Manifest, Snapshots};
use engenho_host::announcer::Announcer;
use engenho_images::ImageService;
use engenho_member::api::{self, Stores, member_name};
use engenho_member::certificates::Certificates;
use engenho_member::os::OsClock;
use engenho_pki::ClientSubject;
use engenho_survival::guard;
use engenho_tameshi::Attachments;
use engenho_upgrade::Upgrades;
use engenho_volume_api::backups::{VolumeBackup, latest_by_claim};
use engenho_volume_backup::cluster::Report;
use foundation::finding::Findings;
use revoada::member::AbsentMembers;
use revoada::{AdminError, Member, RecoverError};
use revoada_core::chain::Bundle;
use revoada_core::command::Hold;
use revoada_core::consensus::ProposeError;
use revoada_core::env::Clock;
use revoada_core::formation::Formation;
use revoada_core::join_secret::Registration;
use revoada_core::{Class, MemberId, Role, format};
use tokio_util::sync::CancellationToken;

pub use self::access::ignored_labels;
pub use self::findings::CheckCaches;
pub use self::remote::RemoteAdmin;
pub use self::survival::{Observer, restart_obstacle, restart_obstacle_without};
pub use self::volume_backups::BackupReports;
pub use self::volumes::CheckDrain;

/// Maximum lifetime of a ticket.
const TICKET_LIFE_MAX_S: u64 = 365 * 24 * 3600;

/// The cluster's virtual IP for the API, with this member's ports.
#[derive(Debug, Clone, Copy)]
pub struct ApiVip {
    /// The API's address.
    pub api: std::net::SocketAddr,
    /// The mesh's address.
    pub mesh: std::net::SocketAddr,
}

/// Handles the admin API requests of a running member.
pub struct AdminService {
    /// The member.
    pub member: Member,
    /// The store, while the member has a replica.
    pub stores: Arc<Stores>,
    /// The local API server, and the controllers while the member is the leader.
    pub local: Arc<api::LocalApi>,
    /// Issuer of kubeconfigs.
    pub certificates: Arc<Certificates>,
    /// Updated when the member starts to leave and when it has left.
    pub leave: Arc<LeaveState>,
    /// The member's gossip announcement.
    pub announcer: Arc<Announcer>,
    /// Returns the virtual IP that goes into kubeconfigs and tickets, if there is one.
    pub api_vip: Box<dyn Fn() -> Option<ApiVip> + Send + Sync>,
    /// The registry of findings.
    pub findings: Arc<Findings>,
    /// The last results of the checks that read the store.
    pub caches: CheckCaches,
    /// Returns the name of the member that a drain or a reboot is working on.
    pub in_maintenance: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// The survival model.
    pub observer: Arc<Observer>,
    /// Returns the recent log and the metrics.
    pub diagnostics: Box<dyn Fn() -> Diagnostics + Send + Sync>,
    /// The image store.
    pub content: Arc<ImageService>,
    /// Snapshot service.
    pub snapshots: Arc<Snapshots>,
    /// Returns the backup state of this member's claims.
    pub volume_backups: Box<dyn Fn() -> Vec<VolumeBackup> + Send + Sync>,
    /// Returns the last recovery point.
    pub recovery_point: Box<dyn Fn() -> Option<engenho_admin::api::PointSummary> + Send + Sync>,
    /// Upgrade service.
    pub upgrades: Arc<Upgrades>,
    /// Cosignatures, receipts and the compliance scan.
    pub attestation: Arc<engenho_attest::Attestation>,
    /// Key rotation service.
    pub rotator: Arc<engenho_member::rotation::Rotator>,
}

/// State of an `engenho leave` on this member, from the request until the process exits.
#[derive(Default)]
pub struct LeaveState {
    under_way: AtomicBool,
    left: CancellationToken,
}

impl LeaveState {
    fn begin(&self) {
        self.under_way.store(true, Ordering::Release);
    }

    fn end(&self, has_left: bool) {
        match has_left {
            true => self.left.cancel(),
            false => self.under_way.store(false, Ordering::Release),
        }
    }

    /// Returns true once a leave has begun, unless it failed. Peers may reject this member before it learns that it has left.
    pub fn is_under_way(&self) -> bool {
        self.under_way.load(Ordering::Acquire)
    }

    /// Completes once the member has left.
    pub async fn left(&self) {
        self.left.cancelled().await;
    }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure {
        kind: FailureKind::Failed,
        message: error.to_string(),
    }
}

fn refused(reason: impl std::fmt::Display) -> Failure {
    Failure {
        kind: FailureKind::Refused,
        message: reason.to_string(),
    }
}

impl AdminService {
    fn propose_failure(&self, error: ProposeError) -> Failure {
        match error {
            ProposeError::NoQuorum { missing, voters } => {
                let names: Vec<String> = missing.iter().map(|id| member_name(&self.member, id)).collect();
                Failure {
                    kind: FailureKind::NoQuorum,
                    message: format!(
                        "the cluster has no quorum: {} of {voters} voters are unreachable ({}); start them again, \
                         or, if they are permanently lost and not just partitioned, run `engenho recover` on a \
                         surviving replica",
                        names.len(),
                        names.join(", ")
                    ),
                }
            }
            other => failed(other),
        }
    }

    fn admin_failure(&self, error: AdminError) -> Failure {
        match error {
            AdminError::Propose(error) => self.propose_failure(error),
            AdminError::Refused(message) => Failure {
                kind: FailureKind::Refused,
                message,
            },
            error @ (AdminError::NoSuchMember { .. } | AdminError::Ambiguous { .. }) => Failure {
                kind: FailureKind::Usage,
                message: error.to_string(),
            },
            error @ AdminError::RoleChangeTimeout { .. } => failed(error),
        }
    }

    fn failure(&self, error: anyhow::Error) -> Failure {
        match error
            .downcast::<AdminError>()
            .map_err(anyhow::Error::downcast::<Failure>)
        {
            Ok(error) => self.admin_failure(error),
            Err(Ok(failure)) => failure,
            Err(Err(error)) => failed(format!("{error:#}")),
        }
    }

    fn require_control(&self) -> Result<(), Failure> {
        self.member.require_control().map_err(|error| self.admin_failure(error))
    }

    fn find(&self, wanted: &str) -> Result<MemberId, Failure> {
        self.member.find(wanted).map_err(|error| self.admin_failure(error))
    }

    fn names(&self, ids: &[MemberId]) -> Vec<String> {
        ids.iter().map(|id| member_name(&self.member, id)).collect()
    }

    async fn finalize(&self, absent: AbsentMembers) -> anyhow::Result<()> {
        pod_encryption::check_finalize(&self.member)?;
        Ok(self
            .member
            .raise_level_to(format::SUPPORTED.max, absent)
            .await
            .map(drop)?)
    }

    fn recover_failure(error: RecoverError) -> Failure {
        match error {
            error @ (RecoverError::HasQuorum
            | RecoverError::NoReplica
            | RecoverError::Witness
            | RecoverError::Behind { .. }) => Failure {
                kind: FailureKind::Refused,
                message: error.to_string(),
            },
            error => failed(error),
        }
    }
}

impl AdminService {
    /// Returns the table of handlers.
    pub fn handlers() -> Handlers<Self> {
        let mut handlers = Handlers::<Self>::default();
        handlers.add(Self::status);
        handlers.add(Self::diagnostics);
        handlers.add(Self::ticket);
        handlers.add(Self::invite);
        handlers.add(Self::add_join_secret);
        handlers.add(Self::keys);
        handlers.add(Self::change_keys);
        handlers.add(Self::passphrase);
        handlers.add(Self::passphrases);
        handlers.add(Self::access);
        handlers.add(Self::change_access);
        handlers.add(Self::formation);
        handlers.add(Self::set_formation);
        handlers.add(Self::role);
        handlers.add(Self::check_leave);
        handlers.add(Self::leave);
        handlers.add(Self::expel);
        handlers.add(Self::chain);
        handlers.add(Self::attachments);
        handlers.add(Self::receipts);
        handlers.add(Self::compliance);
        handlers.add(Self::kubeconfig);
        handlers.add(Self::snapshot);
        handlers.add(Self::upgrade);
        handlers.add(Self::release);
        handlers.add(Self::upgrade_kubernetes);
        handlers.add(Self::plan_recovery);
        handlers.add(Self::recover);
        controllers::register(&mut handlers);
        images::register(&mut handlers);
        volumes::register(&mut handlers);
        handlers
    }

    async fn status(&self, _: GetStatus) -> Result<FullStatus, Failure> {
        let asking = controllers::ask_leader(&self.member, &self.local);
        let (answer, view) = tokio::join!(asking, Box::pin(self.observer.view()));
        let cluster = self.member.status();
        let findings = self.findings_with(answer.as_deref(), cluster.quorum, view.findings);
        let missing = if cluster.quorum {
            Vec::new()
        } else {
            self.names(&self.member.missing_voters())
        };
        let store = self.stores.current().map(|store| store.stats());

        Ok(FullStatus {
            cluster,
            replica: store.is_some(),
            store: store.map_or_else(StoreStatus::default, |stats| StoreStatus {
                revision: stats.revision,
                keys: stats.keys as u64,
                bytes: stats.bytes,
            }),
            missing,
            controllers: answer.unwrap_or_default(),
            halted: self.member.watch_halted().borrow().clone(),
            snapshot: self.snapshots.last(),
            upgrade: self.upgrades.status(),
            findings,
            pod_encryption: pod_encryption::summary(&self.member),
            pods_not_ready: self.announcer.extra().agent.and_then(|agent| agent.not_ready),
            kubernetes: engenho_upgrade::kubernetes::status_with_nodes(&self.member, &self.local),
            recovery_point: (self.recovery_point)(),
            volume_backups: self.backup_records(),
            backup_verifications: volume_backups::verifications(&self.member, &self.stores, &self.backup_report()),
            volumes: self.stored_rows(),
            release: self.upgrades.release_status(),
            links: self.member.links(),
            unhealthy: self.member.unhealthy(),
            survives: Some(view.report),
            workloads: view.workloads,
        })
    }

    fn backup_records(&self) -> Vec<VolumeBackup> {
        let published = volume_backups::published(&self.member, &self.stores);
        let mut records = latest_by_claim([(self.volume_backups)(), published].concat());
        self.backup_report().amend(&mut records);
        if let Some(store) = self.stores.current() {
            volume_backups::drop_deleted(&mut records, |key| store.get(key.as_bytes()).is_some());
        }
        records
    }

    fn backup_report(&self) -> Arc<Report> {
        self.caches.backups.read(&self.stores, &self.local)
    }

    async fn diagnostics(&self, _: GetDiagnostics) -> Result<Diagnostics, Failure> {
        Ok((self.diagnostics)())
    }

    /// Fails if the operation would remove the last good copy of a volume or an image, the only relay, or a vote that
    /// the quorum needs. Returns false if the member's images could not be checked.
    async fn guard_removal(&self, removal: Removal<'_>) -> Result<bool, Failure> {
        let (id, _) = self.subject_of(removal)?;
        survival::check_quorum(&self.member, id).await.map_err(refused)?;
        self.guard_copies(removal).await?;
        // A drained member still relays.
        if matches!(removal, Removal::Drain(_)) {
            return Ok(true);
        }
        let checked = match guard::check_relay(&survival::machines(&self.member), &member_name(&self.member, &id)) {
            Ok(()) => self.guard_images(id).await,
            Err(refusal) => Err(refused(refusal)),
        };
        if checked.is_err() {
            self.cancel_departure(id).await;
        }
        checked
    }

    async fn ticket(&self, request: TicketRequest) -> Result<TicketReply, Failure> {
        if request.expires_s == 0 || request.expires_s > TICKET_LIFE_MAX_S {
            return Err(Failure {
                kind: FailureKind::Usage,
                message: format!(
                    "invalid ticket lifetime of {} s: choose between 1 s and 365 days",
                    request.expires_s
                ),
            });
        }
        let expires_ms = OsClock.unix_ms() + request.expires_s * 1000;
        let class = if request.node {
            Class::Node
        } else {
            Class::of_flag(request.witness)
        };
        let mut ticket = self
            .member
            .issue_ticket(class, expires_ms, request.uses, &access::reason())
            .await
            .map_err(|error| self.admin_failure(error))?;
        if let Some(vip) = self.own_api_vip() {
            ticket
                .addresses
                .truncate(revoada_core::ticket::TICKET_ADDRESSES_MAX - 1);
            ticket.addresses.push(vip.mesh.to_string());
        }
        Ok(TicketReply {
            ticket: ticket.encode().map_err(failed)?,
            expires_ms,
            uses: request.uses,
        })
    }

    async fn invite(&self, invite: Invite) -> Result<TicketReply, Failure> {
        self.require_control()?;
        let addresses = links::invited_addresses(&invite.ticket, &invite.address).await?;
        let mut reply = self.ticket(invite.ticket).await?;
        let mut ticket: revoada_core::ticket::Ticket = reply.ticket.parse().map_err(failed)?;
        revoada::quic::invite(&self.member, &mut ticket, addresses);
        reply.ticket = ticket.encode().map_err(failed)?;
        Ok(reply)
    }

    async fn add_join_secret(&self, registration: Registration) -> Result<(), Failure> {
        let added = self.member.add_join_secret(&registration, &access::reason()).await;
        added.map_err(|error| self.admin_failure(error))
    }

    async fn keys(&self, _: GetKeys) -> Result<KeysStatus, Failure> {
        keys::status(&self.member, &self.rotator)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn change_keys(&self, request: KeysRequest) -> Result<AccessReply, Failure> {
        keys::change(&self.member, request)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn passphrase(&self, _: GetPassphrase) -> Result<String, Failure> {
        self.snapshots.derived_passphrase().map_err(refused)
    }

    async fn passphrases(&self, _: ListPassphrases) -> Result<Vec<String>, Failure> {
        self.snapshots.derived_passphrases().map_err(refused)
    }

    async fn access(&self, _: ListAccess) -> Result<AccessLists, Failure> {
        Ok(access::lists(&self.member))
    }

    async fn change_access(&self, request: AccessRequest) -> Result<AccessReply, Failure> {
        access::change(&self.member, request)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn formation(&self, _: GetFormation) -> Result<Formation, Failure> {
        Ok(self.member.membership_view().state().formation())
    }

    async fn set_formation(&self, SetFormation(formation): SetFormation) -> Result<(), Failure> {
        self.member
            .set_formation(formation, &access::reason_at(&self.member))
            .await
            .map_err(|error| self.admin_failure(error))
    }

    async fn role(&self, ChangeRole { member, request, force }: ChangeRole) -> Result<(), Failure> {
        if request == RoleRequest::Drain && !force {
            self.guard_removal(Removal::Drain(&member)).await?;
        }
        let id = self.find(&member)?;
        let view = self.member.membership_view();
        let role = view.role(&id).unwrap_or(Role::Worker);
        let witness = view.chain().member(&id).is_some_and(|admitted| admitted.witness);
        let reason = access::reason();
        let hold = match request {
            RoleRequest::Drain => {
                let drained = self.member.drain(id, &reason).await;
                self.end_drain(id).await;
                return drained.map_err(|error| self.admin_failure(error));
            }
            RoleRequest::Worker => {
                let demoted = self.member.make_worker(id, Hold::Pinned(Role::Worker), &reason).await;
                return demoted.map_err(|error| self.admin_failure(error));
            }
            RoleRequest::Promote if witness => Some(Hold::Pinned(Role::Witness)),
            RoleRequest::Promote => Some(Hold::Pinned(Role::Voter)),
            RoleRequest::Demote if role == Role::Voter => Some(Hold::Pinned(Role::Standby)),
            RoleRequest::Demote => Some(Hold::Pinned(Role::Worker)),
            RoleRequest::Release => None,
        };
        self.member
            .hold(id, hold, &reason)
            .await
            .map_err(|error| self.admin_failure(error))
    }

    async fn check_leave(&self, _: CheckLeave) -> Result<Option<String>, Failure> {
        if self.member.membership_view().members().len() == 1 {
            return Err(refused(
                "the last member of a cluster cannot leave or be expelled".to_owned(),
            ));
        }
        self.guard_removal(Removal::Leave).await?;
        self.cancel_departure(self.member.id()).await;
        Ok(survival::failover_lost_without(&self.member, self.member.id()))
    }

    async fn leave(&self, Leave(options): Leave) -> Result<(), Failure> {
        if !options.unwrap_or_default().force {
            self.guard_removal(Removal::Leave).await?;
        }
        self.leave.begin();
        let left = self.member.leave().await;
        self.leave.end(left.is_ok());
        left.map_err(|error| self.admin_failure(error))
    }

    async fn expel(&self, request: ExpelRequest) -> Result<ExpelReply, Failure> {
        access::check_not_expelled(&self.member, &request.member)?;
        let images_unchecked = !request.force && !self.guard_removal(Removal::Expel(&request.member)).await?;
        let id = self.find(&request.member)?;
        if id == self.member.id() {
            return Err(Failure {
                kind: FailureKind::Refused,
                message: "a member cannot expel itself: use `engenho leave`".into(),
            });
        }
        let expelled = access::expel(&self.member, id, &request).await;
        Ok(ExpelReply {
            images_unchecked,
            ..expelled.map_err(|error| self.admin_failure(error))?
        })
    }

    async fn chain(&self, _: GetChain) -> Result<Bundle, Failure> {
        Ok(self.member.bundle())
    }

    async fn attachments(&self, _: GetAttachments) -> Result<Attachments, Failure> {
        self.attestation
            .attachments(None)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn receipts(&self, IssueReceipts(selector): IssueReceipts) -> Result<Attachments, Failure> {
        self.require_control()?;
        self.attestation
            .attachments(Some(selector))
            .await
            .map_err(|error| self.failure(error))
    }

    async fn compliance(&self, _: ScanCompliance) -> Result<engenho_kensa::Report, Failure> {
        self.require_control()?;
        self.attestation.scan().await.map_err(|error| self.failure(error))
    }

    async fn kubeconfig(&self, request: KubeconfigRequest) -> Result<KubeconfigReply, Failure> {
        self.require_control()?;
        let subject = match request.user {
            Some(user) => ClientSubject::new(user, request.groups),
            None if request.groups.is_empty() => ClientSubject::admin(),
            None => {
                return Err(Failure {
                    kind: FailureKind::Usage,
                    message: "--group requires a user: add --user NAME".into(),
                });
            }
        };
        let server = request
            .server
            .or_else(|| Some(format!("https://{}", self.own_api_vip()?.api)));
        let issuing = self.certificates.kubeconfig(&self.member, server, &subject);
        let kubeconfig = match tokio::time::timeout(Duration::from_secs(10), issuing).await {
            Ok(kubeconfig) => kubeconfig.map_err(|error| failed(format!("{error:#}")))?,
            Err(_) => {
                return Err(failed(
                    "no replica signed the certificate within 10 s: check the replicas with `engenho status`",
                ));
            }
        };
        // Issue the kubeconfig even without a quorum, because the administrator still needs access. Expelling this
        // member revokes such an unrecorded certificate too.
        match access::record(&self.member, subject, &kubeconfig.client).await {
            Err(AdminError::Propose(error @ ProposeError::NoQuorum { .. })) => {
                tracing::warn!(%error, "failed to record a kubeconfig in the chain; issued it anyway")
            }
            recorded => recorded.map_err(|error| self.admin_failure(error))?,
        }
        let kubeconfig = kubeconfig.render().map_err(failed)?.to_string();
        Ok(KubeconfigReply { kubeconfig })
    }

    async fn snapshot(&self, request: SnapshotRequest) -> Result<Manifest, Failure> {
        let saved = self.snapshots.save(request.path, request.passphrase).await;
        saved.map_err(|error| self.failure(error))
    }

    async fn upgrade(&self, request: UpgradeRequest) -> Result<(), Failure> {
        self.require_control()?;
        let done = match request {
            UpgradeRequest::Start(paths) => self.upgrades.start(&paths).await,
            UpgradeRequest::Abort => self.upgrades.abort().await,
            UpgradeRequest::Finalize => self.finalize(AbsentMembers::TrustLastHeartbeat).await,
            UpgradeRequest::ForceFinalize => self.finalize(AbsentMembers::Drain).await,
        };
        done.map_err(|error| self.failure(error))
    }

    async fn release(&self, request: ReleaseRequest) -> Result<(), Failure> {
        self.require_control()?;
        self.upgrades
            .release(request)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn upgrade_kubernetes(&self, request: KubernetesRequest) -> Result<KubernetesUpgrade, Failure> {
        self.require_control()?;
        let upgrade = engenho_upgrade::kubernetes::upgrade(&self.member, &self.local, &*self.snapshots, request);
        let mut report = upgrade.await.map_err(|error| self.failure(error))?;
        if !report.dry_run && report.from != report.to {
            report.snapshot_member = Some(member_name(&self.member, &self.member.id()));
        }
        Ok(report)
    }

    async fn plan_recovery(&self, PlanRecovery(Recover { force }): PlanRecovery) -> Result<RecoverReply, Failure> {
        // A recovery needs to know of every member whether it is alive.
        self.member.wait_for_failure_detector().await;
        let (keep, lost) = self.member.recovery_plan(force).map_err(Self::recover_failure)?;
        Ok(RecoverReply {
            keep: self.names(&keep),
            lost: self.names(&lost),
            epoch: None,
        })
    }

    async fn recover(&self, Recover { force }: Recover) -> Result<RecoverReply, Failure> {
        let plan = self.plan_recovery(PlanRecovery(Recover { force })).await?;
        let epoch = self.member.recover(force).await.map_err(Self::recover_failure)?;
        Ok(RecoverReply {
            epoch: Some(epoch),
            ..plan
        })
    }
}
