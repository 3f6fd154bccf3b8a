//! The implementation of [`AdminApi`] for a running member.

mod access;
pub mod controllers;
mod images;
mod keys;
mod links;
mod node_warnings;
mod pod_encryption;
mod recovery;
mod remote;
mod store_size;
mod virtual_ips;
mod volume_backups;
mod volumes;

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_admin::access::{AccessLists, AccessReply, AccessRequest, ExpelReply, ExpelRequest};
use engenho_admin::api::{
    AdminApi, BinaryRow, Diagnostics, Failure, FailureKind, FullStatus, ImageEvent, ImagePeers, ImageRequest, ImageRow,
    ImageUpdate, KubeconfigRequest, RecoverReply, RoleRequest, SnapshotRequest, StoreStatus, TicketReply,
    TicketRequest, UpgradeRequest,
};
use engenho_admin::keys::{KeysRequest, KeysStatus};
use engenho_admin::kubernetes::{KubernetesRequest, KubernetesStatus, KubernetesUpgrade};
use engenho_admin::release::{ReleaseRequest, ReleaseStatus};
use engenho_admin::replicas::{Removal, VolumeRequest, VolumeRow};
use engenho_admin::volumes::{VolumeBackup, latest_by_claim};
use engenho_apiserver::grants;
use engenho_backup::{Manifest, Snapshots};
use engenho_host::announcer::Announcer;
use engenho_host::warnings::Warnings;
use engenho_images::ImageService;
use engenho_member::api::{self, Stores, member_name};
use engenho_member::certificates::Certificates;
use engenho_member::os::OsClock;
use engenho_pki::ClientSubject;
use engenho_upgrade::Upgrades;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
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
use self::controllers::Explained;
pub use self::remote::RemoteAdmin;
pub use self::virtual_ips::API_VIP_WARNING;
pub use self::volumes::restart_obstacle;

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
    /// Warnings for `engenho status`.
    pub warnings: Arc<Warnings>,
    /// Returns the recent log and the metrics.
    pub diagnostics: Box<dyn Fn() -> Diagnostics + Send + Sync>,
    /// The image store.
    pub content: Arc<ImageService>,
    /// Snapshot service.
    pub snapshots: Arc<Snapshots>,
    /// Returns the backup state of this member's claims.
    pub volume_backups: Box<dyn Fn() -> Vec<VolumeBackup> + Send + Sync>,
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

/// The async methods of [`AdminApi`].
impl AdminService {
    async fn status(&self) -> FullStatus {
        let answer = controllers::ask_leader(&self.member, &self.local).await;
        let (idle_leader, controllers) = (controllers::warning(answer.as_deref()), answer.unwrap_or_default());
        let (mut cluster, snapshot) = (self.member.status(), self.snapshots.last());
        let failed_snapshot =
            |error| revoada::Alarm::new("SnapshotFailed", format!("the latest snapshot failed: {error}"));
        cluster.alarms.extend(snapshot.error.as_ref().map(failed_snapshot));
        cluster.alarms.extend(self.attestation.alarms());
        cluster.alarms.extend(self.warnings.alarms());
        let backups = volume_backups::report(&self.local).alarms().into_iter();
        cluster
            .alarms
            .extend(backups.map(|(kind, message)| revoada::Alarm::new(kind, message)));
        // Controllers cannot start without a quorum, and a restart would not help.
        let idle_leader = idle_leader.filter(|_| cluster.quorum);
        let missing = if cluster.quorum {
            Vec::new()
        } else {
            self.names(&self.member.missing_voters())
        };
        let store = self.stores.current().map(|store| store.stats());
        let running = Vec::from_iter(controllers.iter().map(|controller| controller.name.as_str()));
        let import = engenho_import_target::warning(self.stores.current().as_deref(), &running);
        let granted = self.stores.current().map(|store| grants::listed(&store));
        FullStatus {
            cluster,
            replica: store.is_some(),
            store: store.map_or_else(StoreStatus::default, |stats| StoreStatus {
                revision: stats.revision,
                keys: stats.keys as u64,
                bytes: stats.bytes,
            }),
            missing,
            controllers,
            halted: self.member.watch_halted().borrow().clone(),
            snapshot,
            upgrade: self.upgrades.status(),
            warnings: [
                Vec::from_iter(idle_leader.into_iter().chain(import)),
                grants::warnings(&granted.unwrap_or_default()),
                self.warnings.all(&self.member),
                recovery::warnings(&self.member),
                Vec::from_iter(self.member.save_failure().map(|cause| {
                    format!(
                        "this member failed to save the cluster's members and release keys ({cause}): check its disk"
                    )
                })),
                links::warnings(&self.member, |ids| self.names(ids)),
                self.virtual_ip_warnings(),
                self.node_warnings(),
                self.store_size_warnings(),
                volumes::warnings(&self.stored_rows()),
                self.switch_warnings(),
                self.snapshot_warnings(),
            ]
            .concat(),
            pod_encryption: pod_encryption::summary(&self.member),
            pods_not_ready: self.announcer.extra().agent.and_then(|agent| agent.not_ready),
        }
    }

    async fn volumes(&self) -> Result<Vec<VolumeRow>, Failure> {
        self.current_rows().await
    }

    async fn change_volumes(&self, request: VolumeRequest) -> Result<Vec<VolumeRow>, Failure> {
        self.request_change(request).await
    }

    async fn check_removal(&self, removal: Removal<'_>) -> Result<(), Failure> {
        self.guard_removal(removal).await.map(drop)
    }

    /// Like [`Self::check_removal`]. Returns false if the member's images could not be checked.
    async fn guard_removal(&self, removal: Removal<'_>) -> Result<bool, Failure> {
        self.guard_copies(removal).await?;
        let id = match removal {
            // A drained member still relays.
            Removal::Drain(_) => return Ok(true),
            Removal::Expel(member) => self.find(member)?,
            Removal::Leave => self.member.id(),
        };
        let checked = match links::guard_relay(&self.member, id, |ids| self.names(ids)) {
            Ok(()) => self.guard_images(id).await,
            Err(refusal) => Err(refusal),
        };
        if checked.is_err() {
            self.cancel_departure(id).await;
        }
        checked
    }

    async fn explain(&self, pod: &str) -> Result<serde_json::Value, Failure> {
        self.require_control()?;
        match controllers::explain(&self.member, &self.local, pod)
            .await
            .map_err(failed)?
        {
            Explained::Nodes(nodes) => Ok(nodes),
            Explained::No(reason) => Err(failed(reason)),
        }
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
        let raised_level = request.node && !self.member.records_access();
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
            raised_level,
        })
    }

    async fn invite(&self, request: TicketRequest, address: &str) -> Result<TicketReply, Failure> {
        self.require_control()?;
        let addresses = links::invited_addresses(&request, address).await?;
        let mut reply = self.ticket(request).await?;
        let mut ticket: revoada_core::ticket::Ticket = reply.ticket.parse().map_err(failed)?;
        revoada::quic::invite(&self.member, &mut ticket, addresses);
        reply.ticket = ticket.encode().map_err(failed)?;
        Ok(reply)
    }

    async fn add_join_secret(&self, registration: Registration) -> Result<(), Failure> {
        let added = self.member.add_join_secret(&registration, &access::reason()).await;
        added.map_err(|error| self.admin_failure(error))
    }

    async fn keys(&self) -> Result<KeysStatus, Failure> {
        keys::status(&self.member, &self.rotator)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn change_keys(&self, request: KeysRequest) -> Result<AccessReply, Failure> {
        keys::change(&self.member, request)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn change_access(&self, request: AccessRequest) -> Result<AccessReply, Failure> {
        access::change(&self.member, request)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn set_formation(&self, formation: Formation) -> Result<(), Failure> {
        self.member
            .set_formation(formation, &access::reason_at(&self.member))
            .await
            .map_err(|error| self.admin_failure(error))
    }

    async fn role(&self, member: &str, request: RoleRequest) -> Result<(), Failure> {
        let id = self.find(member)?;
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

    async fn images(&self) -> Result<Vec<ImageRow>, Failure> {
        engenho_images::admin::list(&self.content).await
    }

    async fn binaries(&self) -> Result<Vec<BinaryRow>, Failure> {
        engenho_images::admin::binaries(&self.content).await
    }

    async fn image_peers(&self, name: &str) -> Result<ImagePeers, Failure> {
        engenho_images::admin::peers(&self.content, name).await
    }

    async fn leave(&self) -> Result<(), Failure> {
        self.leave.begin();
        let left = self.member.leave().await;
        self.leave.end(left.is_ok());
        left.map_err(|error| self.admin_failure(error))
    }

    async fn expel(&self, request: ExpelRequest) -> Result<ExpelReply, Failure> {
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

    async fn attachments(&self, receipts: Option<String>) -> Result<engenho_tameshi::Attachments, Failure> {
        if receipts.is_some() {
            self.require_control()?;
        }
        self.attestation
            .attachments(receipts)
            .await
            .map_err(|error| self.failure(error))
    }

    async fn compliance(&self) -> Result<engenho_kensa::Report, Failure> {
        self.require_control()?;
        self.attestation.scan().await.map_err(|error| self.failure(error))
    }

    async fn kubeconfig(&self, request: KubeconfigRequest) -> Result<String, Failure> {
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
        kubeconfig.render().map(|text| text.to_string()).map_err(failed)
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

    async fn wait_for_failure_detector(&self) {
        self.member.wait_for_failure_detector().await;
    }

    async fn recover(&self, force: bool) -> Result<RecoverReply, Failure> {
        let plan = self.recovery_plan(force)?;
        let epoch = self.member.recover(force).await.map_err(Self::recover_failure)?;
        Ok(RecoverReply {
            epoch: Some(epoch),
            ..plan
        })
    }
}

/// Implements async methods of [`AdminApi`] with the inherent methods of the same names.
///
/// `#[async_trait]` gives each method lifetime bounds of its own, under which rustc proves anew that the whole member is
/// `Sync`. `boxed` has no bounds, so all methods share one proof.
macro_rules! forward {
    ($(fn $name:ident $(<$($life:lifetime),+>)? ($($arg:ident: $type:ty),*) -> $output:ty;)+) => {$(
        fn $name<'this, $($($life,)+)? 'future>(&'this self, $($arg: $type),*) -> BoxFuture<'future, $output>
        where
            'this: 'future,
            $($($life: 'future,)+)?
        {
            // The last parameter implies that the arguments outlive the future.
            fn boxed<'future, $($($life),+)?>(
                service: &'future AdminService,
                $($arg: $type,)*
                _: PhantomData<&'future ($($type,)*)>,
            ) -> BoxFuture<'future, $output> {
                Box::pin(AdminService::$name(service, $($arg),*))
            }
            boxed(self, $($arg,)* PhantomData)
        }
    )+};
}

impl AdminApi for AdminService {
    forward! {
        fn status() -> FullStatus;
        fn volumes() -> Result<Vec<VolumeRow>, Failure>;
        fn change_volumes(request: VolumeRequest) -> Result<Vec<VolumeRow>, Failure>;
        fn check_removal<'a>(removal: Removal<'a>) -> Result<(), Failure>;
        fn check_image_removal<'a>(name: &'a str) -> Result<(), Failure>;
        fn explain<'a>(pod: &'a str) -> Result<serde_json::Value, Failure>;
        fn ticket(request: TicketRequest) -> Result<TicketReply, Failure>;
        fn invite<'a>(request: TicketRequest, address: &'a str) -> Result<TicketReply, Failure>;
        fn add_join_secret(registration: Registration) -> Result<(), Failure>;
        fn keys() -> Result<KeysStatus, Failure>;
        fn change_keys(request: KeysRequest) -> Result<AccessReply, Failure>;
        fn change_access(request: AccessRequest) -> Result<AccessReply, Failure>;
        fn set_formation(formation: Formation) -> Result<(), Failure>;
        fn role<'a>(member: &'a str, request: RoleRequest) -> Result<(), Failure>;
        fn images() -> Result<Vec<ImageRow>, Failure>;
        fn binaries() -> Result<Vec<BinaryRow>, Failure>;
        fn image_peers<'a>(name: &'a str) -> Result<ImagePeers, Failure>;
        fn leave() -> Result<(), Failure>;
        fn attachments(receipts: Option<String>) -> Result<engenho_tameshi::Attachments, Failure>;
        fn compliance() -> Result<engenho_kensa::Report, Failure>;
        fn kubeconfig(request: KubeconfigRequest) -> Result<String, Failure>;
        fn snapshot(request: SnapshotRequest) -> Result<Manifest, Failure>;
        fn upgrade(request: UpgradeRequest) -> Result<(), Failure>;
        fn release(request: ReleaseRequest) -> Result<(), Failure>;
        fn upgrade_kubernetes(request: KubernetesRequest) -> Result<KubernetesUpgrade, Failure>;
        fn wait_for_failure_detector() -> ();
        fn recover(force: bool) -> Result<RecoverReply, Failure>;
        fn expel(request: ExpelRequest) -> Result<ExpelReply, Failure>;
    }

    fn backup_verifications(&self) -> Vec<engenho_admin::volumes::BackupVerification> {
        volume_backups::verifications(&self.member, &self.stores, &self.local)
    }

    fn volume_backups(&self) -> Vec<VolumeBackup> {
        let published = volume_backups::published(&self.member, &self.stores);
        let mut records = latest_by_claim([(self.volume_backups)(), published].concat());
        volume_backups::report(&self.local).amend(&mut records);
        records
    }

    fn stored_volumes(&self) -> Vec<VolumeRow> {
        self.stored_rows()
    }

    fn diagnostics(&self) -> Diagnostics {
        (self.diagnostics)()
    }

    fn links(&self) -> Vec<revoada::member::LinkStatus> {
        self.member.links()
    }

    fn unhealthy(&self) -> Vec<revoada::member::HealthStatus> {
        self.member.unhealthy()
    }

    fn snapshot_passphrase(&self) -> Result<String, Failure> {
        self.snapshots.derived_passphrase().map_err(|message| Failure {
            kind: FailureKind::Refused,
            message,
        })
    }

    fn snapshot_passphrases(&self) -> Result<Vec<String>, Failure> {
        self.snapshots.derived_passphrases().map_err(|message| Failure {
            kind: FailureKind::Refused,
            message,
        })
    }

    fn access(&self) -> AccessLists {
        access::lists(&self.member)
    }

    fn formation(&self) -> Formation {
        self.member.membership_view().state().formation()
    }

    fn image_work(&self, request: ImageRequest) -> BoxStream<'static, ImageEvent> {
        engenho_images::admin::work(Arc::clone(&self.content), request)
    }

    fn image_work_with_warnings(&self, request: ImageRequest) -> BoxStream<'static, ImageUpdate> {
        engenho_images::admin::work_with_warnings(Arc::clone(&self.content), request)
    }

    fn chain(&self) -> Result<Bundle, Failure> {
        Ok(self.member.bundle())
    }

    fn release_status(&self) -> Option<ReleaseStatus> {
        self.upgrades.release_status()
    }

    fn kubernetes(&self) -> Option<KubernetesStatus> {
        engenho_upgrade::kubernetes::status_with_nodes(&self.member, &self.local)
    }

    fn recovery_plan(&self, force: bool) -> Result<RecoverReply, Failure> {
        let (keep, lost) = self.member.recovery_plan(force).map_err(Self::recover_failure)?;
        Ok(RecoverReply {
            keep: self.names(&keep),
            lost: self.names(&lost),
            epoch: None,
        })
    }
}
