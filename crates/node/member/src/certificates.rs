//! This member's serving certificate and admin kubeconfig. Both are renewed at two thirds of their lifetime, without a
//! restart.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use engenho_pki::{
    CaError, CertificateRequest, ClientSubject, ClusterCa, IssuedCertificate, Kubeconfig, RequestPolicy,
    ServingCertificate, ServingNames, TrustBundle, Usage, first_service_address, renewal_due_at_ms, write_private,
};
use foundation::Backoff;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada::calls::{CallTable, Callers, Json, Raw};
use revoada::{Member, mesh_call};
use revoada_core::env::Clock;
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::announce::OwnAddresses;
use super::keys::{ClusterInfo, KeyStore, replicas};
use super::os::OsClock;
use super::settings::ClusterSettings;

/// Maximum lifetime that a replica grants, regardless of the request.
const LIFETIME_MAX: Duration = Duration::from_secs(400 * 24 * 3600);

/// Timeout of one RPC.
const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// Delays between attempts at the first certificate. Members that start together are only moments apart.
const FIRST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(300));

/// Interval between renewal checks, which read only the wall clock. It can jump past a certificate's expiry.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Number of failed requests for the first certificate after which the failure is logged as a warning.
const QUIET_ATTEMPTS: u32 = 100;

/// Has a replica sign a certificate signing request (CSR), for a member without the CA key. The reply is DER.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SignRequest {
    der: Vec<u8>,
    serving: bool,
    user: String,
    groups: Vec<String>,
    lifetime_s: u64,
}

mesh_call!(SignRequest as Json => Vec<u8> as Raw, "sign", Callers::Control);

/// Adds the handler of [`SignRequest`].
pub fn register_calls(table: &mut CallTable, key_store: &Arc<KeyStore>) {
    table.add(key_store, |key_store, incoming, request: SignRequest| async move {
        answer_sign(&key_store, &incoming.member, incoming.peer, request)
    });
}

/// Issues and renews this member's certificates, with the local CA key or through a replica.
pub struct Certificates {
    key_store: Arc<KeyStore>,
    /// This member's addresses and API URL.
    reached_at: Mutex<(OwnAddresses, String)>,
    name: String,
    lifetime: Duration,
    kubeconfig_path: PathBuf,
    /// Directory that also receives the admin certificate as PEM files, for etcd clients.
    files_dir: Option<PathBuf>,
    serving: Mutex<Option<ServingState>>,
    /// Server URL in the admin kubeconfig, and the `notBefore` of its certificate in Unix milliseconds.
    admin: Mutex<Option<(String, u64)>>,
    /// Renewal time of the admin certificate, set when [`Certificates::refresh`] has replaced both certificates.
    refreshed: Mutex<Option<u64>>,
    failures: AtomicU64,
}

/// The current serving certificate and its renewal state.
struct ServingState {
    /// The certificate resolver of the listener.
    holder: Arc<ServingCertificate>,
    /// Renewal time, in Unix milliseconds.
    due_ms: u64,
    /// Expiry, in Unix milliseconds.
    until_ms: u64,
    issued: IssuedCertificate,
    /// True if it was issued while this member had the class `node`.
    is_of_node: bool,
    /// Trust bundle at the time of issue; empty if the bundle's first CA did not sign the certificate.
    bundle: String,
}

impl Certificates {
    /// Creates the certificate manager of the member `name`, whose API is at `api_url`.
    pub fn new(
        key_store: Arc<KeyStore>,
        own: OwnAddresses,
        name: &str,
        lifetime: Duration,
        kubeconfig_path: PathBuf,
        api_url: &str,
    ) -> Self {
        Self {
            key_store,
            reached_at: Mutex::new((own, api_url.to_owned())),
            name: name.to_owned(),
            lifetime,
            kubeconfig_path,
            files_dir: None,
            admin: Mutex::default(),
            refreshed: Mutex::default(),
            failures: AtomicU64::default(),
            serving: Mutex::new(None),
        }
    }

    /// Also writes the admin certificate to `files_dir`, as `ca.crt`, `client.crt` and `client.key`.
    #[must_use]
    pub fn with_files(self, files_dir: Option<PathBuf>) -> Self {
        Self { files_dir, ..self }
    }

    /// Returns the subject alternative names (SANs) of the serving certificate.
    fn names(&self, member: &Member) -> Result<ServingNames> {
        let info = self
            .key_store
            .info()
            .borrow()
            .clone()
            .context("the cluster's Service CIDR is not known yet")?;
        let service = first_service_address(&info.service_cidr)?;
        let domain = ClusterSettings::of(&member.membership_view())?.domain;
        let mut names = ServingNames::api_server(&domain, &[service])?;
        names.add_host(&self.name)?;
        let own = self.reached_at.lock().0.clone();
        for host in &own.hosts {
            names.add_host(host)?;
        }
        for ip in own.ips.iter().chain([&own.api_host]) {
            names.add_ip(*ip);
        }
        Ok(names)
    }

    /// Issues a certificate from the cluster CA: locally if this member has the CA key, otherwise through a replica.
    pub async fn issue(
        &self,
        member: &Member,
        usage: Usage,
        subject: &ClientSubject,
        lifetime: Duration,
    ) -> Result<IssuedCertificate> {
        let names = match usage {
            Usage::Serving => self.names(member)?,
            Usage::Client => ServingNames::new(),
        };
        if let Some(opened) = self.key_store.keys() {
            let now_ms = OsClock.unix_ms();
            return Ok(match usage {
                Usage::Serving => opened
                    .authority
                    .issue_serving(&subject.user, &names, lifetime, now_ms)?,
                Usage::Client => opened
                    .authority
                    .on_behalf_of(member.id().as_bytes())
                    .issue_client(subject, lifetime, now_ms)?,
            });
        }
        let request = CertificateRequest::generate(&subject.user, &names)?;
        let body = SignRequest {
            der: request.der().to_vec(),
            serving: usage == Usage::Serving,
            user: subject.user.clone(),
            groups: subject.groups.clone(),
            lifetime_s: lifetime.as_secs(),
        };
        let mut last = anyhow!("no replica is known");
        for peer in replicas(member) {
            match member.request(peer, &body, CALL_DEADLINE).await {
                Ok(der) => return Ok(request.complete(der.into())?),
                Err(error) => last = error.into(),
            }
        }
        Err(last.context("failed to get a certificate signed by a replica"))
    }

    /// Retries until the first serving certificate is issued, and returns the listener's certificate resolver. Returns
    /// `None` if the member stops first.
    pub fn first_serving<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Option<Arc<ServingCertificate>>> {
        Box::pin(async move {
            let stop = member.stop_token();
            let mut has_warned = false;
            let mut attempts = 0_u32;
            loop {
                attempts = attempts.saturating_add(1);
                match self.renew_serving(member).await {
                    Ok(holder) => return Some(holder),
                    // The CA refuses to sign while the clock is outside its validity.
                    Err(error) if !has_warned && (error.is::<CaError>() || attempts > QUIET_ATTEMPTS) => {
                        has_warned = true;
                        tracing::warn!(error = %format!("{error:#}"), "failed to get a serving certificate; retrying");
                    }
                    Err(error) => {
                        tracing::debug!(error = %format!("{error:#}"), "failed to get a serving certificate; retrying")
                    }
                }
                tokio::select! {
                    () = tokio::time::sleep(FIRST_BACKOFF.delay(attempts)) => {}
                    () = stop.cancelled() => return None,
                }
            }
        })
    }

    async fn renew_serving(&self, member: &Member) -> Result<Arc<ServingCertificate>> {
        let subject = ClientSubject::new("kube-apiserver", [] as [&str; 0]);
        let (is_of_node, now_ms) = (is_node(member), OsClock.unix_ms());
        let issued = match is_of_node {
            // Only the node's kubelet uses this certificate. With one from the cluster CA, a node could impersonate the
            // API server.
            true => ClusterCa::generate(&self.name, now_ms)?.issue_serving(
                &self.name,
                &self.names(member)?,
                self.lifetime,
                now_ms,
            )?,
            false => self.issue(member, Usage::Serving, &subject, self.lifetime).await?,
        };
        let info = self
            .key_store
            .info()
            .borrow()
            .clone()
            .context("the cluster's CA is not known yet")?;
        let bundle = bundle_of(&issued, &info.authority_certificate_pem);
        let issued = match bundle.is_empty() {
            true => issued,
            false => issued.with_intermediates(&info.cross_signed_pem()),
        };
        let due_ms = renewal_due_at_ms(issued.not_before_ms(), issued.not_after_ms(), 0);
        let mut slot = self.serving.lock();
        let holder = match &*slot {
            Some(serving) => {
                serving.holder.replace(&issued)?;
                Arc::clone(&serving.holder)
            }
            None => Arc::new(ServingCertificate::new(&issued)?),
        };
        *slot = Some(ServingState {
            holder: Arc::clone(&holder),
            due_ms,
            until_ms: issued.not_after_ms(),
            issued,
            is_of_node,
            bundle,
        });
        Ok(holder)
    }

    /// Issues a kubeconfig for `subject`. `server` defaults to this member's API URL.
    pub fn kubeconfig<'a>(
        &'a self,
        member: &'a Member,
        server: Option<String>,
        subject: &'a ClientSubject,
    ) -> BoxFuture<'a, Result<Kubeconfig>> {
        Box::pin(async move {
            let info = self
                .key_store
                .info()
                .borrow()
                .clone()
                .context("the cluster's CA is not known yet")?;
            let client = self.issue(member, Usage::Client, subject, self.lifetime).await?;
            let cluster = format!("engenho-{}", member.cluster().short());
            Ok(Kubeconfig {
                user: format!("{}@{cluster}", subject.user),
                context: format!("{}@{cluster}", subject.user),
                cluster,
                server: server.unwrap_or_else(|| self.reached_at.lock().1.clone()),
                authority_pem: info.authority_certificate_pem.clone(),
                client,
                namespace: None,
            })
        })
    }

    /// Writes the admin kubeconfig and returns its renewal time in Unix milliseconds. A member of class `node` gets no
    /// kubeconfig.
    pub fn write_admin<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            if is_node(member) {
                *self.admin.lock() = None;
                self.key_store.set_kubeconfig_bundle(None);
                // A file from the member's time as a control member holds a revoked certificate.
                let _ = std::fs::remove_file(&self.kubeconfig_path);
                return Ok(u64::MAX);
            }
            let kubeconfig = self.kubeconfig(member, None, &ClientSubject::admin()).await?;
            kubeconfig.write(&self.kubeconfig_path)?;
            *self.admin.lock() = Some((kubeconfig.server.clone(), kubeconfig.client.not_before_ms()));
            let bundle = bundle_of(&kubeconfig.client, &kubeconfig.authority_pem);
            self.key_store.set_kubeconfig_bundle(Some(bundle));
            if let Some(dir) = &self.files_dir {
                std::fs::create_dir_all(dir)?;
                write_private(&dir.join("ca.crt"), kubeconfig.authority_pem.as_bytes())?;
                write_private(&dir.join("client.key"), kubeconfig.client.key_pem().as_bytes())?;
                write_private(&dir.join("client.crt"), kubeconfig.client.certificate_pem().as_bytes())?;
            }
            Ok(renewal_due_at_ms(
                kubeconfig.client.not_before_ms(),
                kubeconfig.client.not_after_ms(),
                0,
            ))
        })
    }

    /// Renews both certificates when they are due, until `stop`. A failed renewal is retried within seconds, while a
    /// third of the lifetime remains.
    pub fn run(
        self: Arc<Self>,
        member: Member,
        mut admin_due_ms: u64,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut serving_due_ms = self.serving_due_ms();
            loop {
                let next_ms = serving_due_ms.min(admin_due_ms).saturating_sub(OsClock.unix_ms());
                let wait = Duration::from_millis(next_ms.clamp(200, 1_000));
                tokio::select! {
                    () = tokio::time::sleep(wait), if wait < CHECK_INTERVAL => {}
                    () = member.tick(CHECK_INTERVAL) => {}
                    () = stop.cancelled() => return,
                }
                if let Some(due_ms) = self.refreshed.lock().take() {
                    (serving_due_ms, admin_due_ms) = (self.serving_due_ms(), due_ms);
                }
                let now_ms = OsClock.unix_ms();
                if now_ms >= serving_due_ms {
                    match self.renew_serving(&member).await {
                        Ok(_) => tracing::info!("renewed the API server's serving certificate"),
                        Err(error) => {
                            self.failures.fetch_add(1, Ordering::Relaxed);
                            tracing::warn!(
                                error = %format!("{error:#}"),
                                "failed to renew the API server's serving certificate"
                            )
                        }
                    }
                    serving_due_ms = self.serving_due_ms().max(now_ms + 1_000);
                }
                if now_ms >= admin_due_ms {
                    admin_due_ms = match self.write_admin(&member).await {
                        Ok(due_ms) => due_ms.max(now_ms + 1_000),
                        Err(error) => {
                            tracing::warn!(error = %format!("{error:#}"), "failed to renew the admin kubeconfig");
                            now_ms + 5_000
                        }
                    };
                }
            }
        })
    }

    /// Sets the addresses and API URL for future certificates.
    pub fn set_addresses(&self, own: OwnAddresses, api_url: &str) {
        *self.reached_at.lock() = (own, api_url.to_owned());
    }

    /// Returns true if a certificate lacks one of this member's names, is not valid yet because the clock was set back,
    /// or was issued for another class or by another CA. Names can be missing because a replica signs only those that
    /// it has received through gossip.
    pub fn is_outdated(&self, member: &Member) -> bool {
        let (now_ms, names) = (OsClock.unix_ms(), self.names(member).unwrap_or_default());
        let info = self.key_store.info().borrow().clone();
        let is_old = |bundle: &str| {
            info.as_ref()
                .is_some_and(|info| info.authority_certificate_pem != bundle)
        };
        let is_admin_old = self.key_store.is_kubeconfig_outdated();
        let is_wrong = |serving: &ServingState| {
            !serving.issued.serves(&names)
                || now_ms < serving.issued.not_before_ms()
                || serving.is_of_node != is_node(member)
                || (!serving.is_of_node && is_old(&serving.bundle))
        };
        let api_url = self.reached_at.lock().1.clone();
        self.serving.lock().as_ref().is_some_and(is_wrong)
            || (self.admin.lock().as_ref())
                .is_some_and(|(server, since_ms)| *server != api_url || now_ms < *since_ms || is_admin_old)
    }

    /// Subscribes to the changes of the cluster's CAs, which make the certificates outdated.
    pub fn watch_authorities(&self) -> watch::Receiver<Option<Arc<ClusterInfo>>> {
        self.key_store.info()
    }

    /// Replaces the serving certificate and the admin kubeconfig.
    pub fn refresh<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // After a change from node to control member, only the serving certificate counts as outdated. Renew it
            // only after the first kubeconfig is written, so that a failure is retried.
            let due_ms = match self.write_admin(member).await {
                Err(error) if self.admin.lock().is_none() => return Err(error),
                due_ms => self.renew_serving(member).await.and(due_ms)?,
            };
            *self.refreshed.lock() = Some(due_ms);
            Ok(())
        })
    }

    /// Returns the number of failed renewals of the serving certificate.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    fn serving_due_ms(&self) -> u64 {
        self.serving.lock().as_ref().map_or(0, |serving| serving.due_ms)
    }

    /// Returns the expiry of the serving certificate in Unix milliseconds, or `None` before the first one is issued.
    pub fn serving_until_ms(&self) -> Option<u64> {
        self.serving.lock().as_ref().map(|serving| serving.until_ms)
    }
}

/// Returns the bundle if its first CA signed the certificate, otherwise an empty string.
fn bundle_of(issued: &IssuedCertificate, bundle_pem: &str) -> String {
    let is_current = TrustBundle::from_pem(bundle_pem)
        .certificates()
        .first()
        .is_some_and(|ca| issued.is_from(ca));
    if is_current {
        bundle_pem.to_owned()
    } else {
        String::new()
    }
}

fn is_node(member: &Member) -> bool {
    member.class() == Some(Class::Node)
}

/// Signs a request. A serving certificate is restricted to the peer's known names and addresses.
fn answer_sign(key_store: &KeyStore, member: &Member, peer: MemberId, request: SignRequest) -> Result<Vec<u8>, String> {
    let opened = key_store.keys().ok_or("this member does not have the CA key")?;
    let view = member.membership_view();
    let admitted = view
        .chain()
        .member(&peer)
        .ok_or("the requester is not a member of the cluster")?;
    let usage = if request.serving { Usage::Serving } else { Usage::Client };
    let names = match usage {
        Usage::Serving => allowed_names(&opened.stored.info.service_cidr, member, peer, &admitted.name)
            .map_err(|error| format!("{error:#}"))?,
        Usage::Client => ServingNames::new(),
    };
    let subject = match usage {
        Usage::Serving => ClientSubject::new("kube-apiserver", [] as [&str; 0]),
        Usage::Client => ClientSubject::new(request.user, request.groups),
    };
    let policy = RequestPolicy {
        subject,
        names,
        usage,
        lifetime: Duration::from_secs(request.lifetime_s).min(LIFETIME_MAX),
    };
    let signed = opened
        .authority
        .on_behalf_of(peer.as_bytes())
        .sign_request(&request.der, &policy, OsClock.unix_ms())
        .map_err(|error| error.to_string())?;
    if !signed.refused.is_empty() {
        tracing::warn!(
            member = %admitted.name,
            refused = %signed.refused.join(", "),
            "left out names that the member has not announced from its serving certificate"
        );
    }
    Ok(signed.certificate.to_vec())
}

/// Returns the SANs that `peer` may request: the `kubernetes` Service's, its member name, and the names and addresses
/// that it announced or is connected from.
pub(super) fn allowed_names(service_cidr: &str, member: &Member, peer: MemberId, name: &str) -> Result<ServingNames> {
    let domain = ClusterSettings::of(&member.membership_view())?.domain;
    let mut names = ServingNames::api_server(&domain, &[first_service_address(service_cidr)?])?;
    names.add_host(name)?;
    let peer_states = member.watch_peer_states().borrow().clone();
    if let Some(peer_state) = peer_states.get(&peer) {
        for address in &peer_state.announcement.addresses {
            names.add_ip(address.ip());
        }
        let extra = super::announce::NodeAnnouncement::of(&peer_state.announcement);
        for ip in extra.ips {
            names.add_ip(ip);
        }
        for host in extra.hosts {
            // Skip announced names that are not valid host names.
            let _ = names.add_host(&host);
        }
    }
    if let Some(ip) = connected_from(member, peer) {
        names.add_ip(ip);
    }
    Ok(names)
}

/// Returns the address of the mesh connection with `peer`.
pub(super) fn connected_from(member: &Member, peer: MemberId) -> Option<IpAddr> {
    let status = member.mesh().peers().into_iter().find(|status| status.id == peer)?;
    Some(status.address?.ip())
}
