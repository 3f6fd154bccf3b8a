//! The certificates of this member: what its API listener shows, and its administrator's kubeconfig.
//! Both are renewed at two thirds of their life, with no restart.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use engenho_pki::{
    CertificateRequest, ClientSubject, ClusterCa, IssuedCertificate, Kubeconfig, RequestPolicy, ServingCertificate,
    ServingNames, TrustBundle, Usage, first_service_address, renewal_due_at_ms, write_private,
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada::Member;
use revoada_core::env::Clock;
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::announce::Own;
use super::material::{Vault, replicas};
use super::os::OsClock;

/// Method by which a member without the authority's key has a request signed.
pub const METHOD_SIGN: &str = "sign";

/// Longest lifetime that a replica grants, whatever is asked for.
const LIFETIME_MAX: Duration = Duration::from_secs(400 * 24 * 3600);

/// Deadline of one call.
const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// Pause between attempts.
const PAUSE: Duration = Duration::from_millis(300);

/// How often the certificates are looked at, at most; short lifetimes are looked at more often.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// A request for a certificate, to be signed by a replica.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SignRequest {
    der: Vec<u8>,
    serving: bool,
    user: String,
    groups: Vec<String>,
    lifetime_s: u64,
}

/// Gets certificates for this member, wherever the authority's key is.
pub struct Certificates {
    vault: Arc<Vault>,
    /// This member's addresses, and the URL of its API.
    reached_at: Mutex<(Own, String)>,
    name: String,
    lifetime: Duration,
    kubeconfig_path: PathBuf,
    /// Where the same is written as files, for clients of etcd.
    files_dir: Option<PathBuf>,
    serving: Mutex<Option<Serving>>,
    /// The server in the administrator's kubeconfig, and when that was written.
    admin: Mutex<Option<(String, u64)>>,
    /// The trust bundle in that kubeconfig; empty if its first CA has not signed the certificate.
    admin_bundle: Mutex<String>,
    /// When the administrator's certificate is due, if [`Certificates::refresh`] has replaced both.
    refreshed: Mutex<Option<u64>>,
    failures: AtomicU64,
}

/// The certificate that the listener shows.
struct Serving {
    /// The holder that the listener reads.
    holder: Arc<ServingCertificate>,
    /// When it is to be renewed.
    due_ms: u64,
    /// When it ends.
    until_ms: u64,
    /// The certificate itself.
    issued: IssuedCertificate,
    /// Whether it was made for a node.
    is_of_node: bool,
    /// The trust bundle when it was issued; empty if its first CA has not signed it.
    bundle: String,
}

impl Certificates {
    /// For a member called `name` whose API is at `api_url`.
    pub fn new(
        vault: Arc<Vault>,
        own: Own,
        name: &str,
        lifetime: Duration,
        kubeconfig_path: PathBuf,
        api_url: &str,
    ) -> Self {
        Self {
            vault,
            reached_at: Mutex::new((own, api_url.to_owned())),
            name: name.to_owned(),
            lifetime,
            kubeconfig_path,
            files_dir: None,
            admin: Mutex::default(),
            admin_bundle: Mutex::default(),
            refreshed: Mutex::default(),
            failures: AtomicU64::default(),
            serving: Mutex::new(None),
        }
    }

    /// Has the administrator's certificate kept in `files_dir`, too, as `ca.crt`, `client.crt` and `client.key`.
    #[must_use]
    pub fn with_files(self, files_dir: Option<PathBuf>) -> Self {
        Self { files_dir, ..self }
    }

    /// Every name and address by which this member's API is reached.
    fn names(&self) -> Result<ServingNames> {
        let info = self
            .vault
            .info()
            .borrow()
            .clone()
            .context("the cluster's ranges are not known yet")?;
        let service = first_service_address(&info.service_cidr)?;
        let mut names = ServingNames::api_server("cluster.local", &[service])?;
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

    /// A certificate from the authority: here if this member has its key, else from any replica.
    pub async fn issue(
        &self,
        member: &Member,
        usage: Usage,
        subject: &ClientSubject,
        lifetime: Duration,
    ) -> Result<IssuedCertificate> {
        let names = match usage {
            Usage::Serving => self.names()?,
            Usage::Client => ServingNames::new(),
        };
        if let Some(opened) = self.vault.material() {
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
        let body = bytes::Bytes::from(serde_json::to_vec(&body)?);
        let mut last = anyhow!("no replica is known");
        for peer in replicas(member) {
            match member.call(peer, METHOD_SIGN, body.clone(), CALL_DEADLINE).await {
                Ok(der) => return Ok(request.complete(der.to_vec().into())?),
                Err(error) => last = error.into(),
            }
        }
        Err(last.context("no replica signed a certificate"))
    }

    /// The resolver of the API listener, once there is a first certificate.
    pub fn first_serving<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Option<Arc<ServingCertificate>>> {
        Box::pin(async move {
            let (stop, mut has_warned) = (member.stop_token(), false);
            loop {
                match self.renew_serving(member).await {
                    Ok(holder) => return Some(holder),
                    Err(error) if !has_warned && format!("{error:#}").contains("clock") => {
                        has_warned = true;
                        tracing::warn!(error = %format!("{error:#}"), "failed to get a serving certificate; trying again");
                    }
                    Err(error) => tracing::debug!(error = %format!("{error:#}"), "no serving certificate yet"),
                }
                tokio::select! {
                    () = tokio::time::sleep(PAUSE) => {}
                    () = stop.cancelled() => return None,
                }
            }
        })
    }

    async fn renew_serving(&self, member: &Member) -> Result<Arc<ServingCertificate>> {
        let subject = ClientSubject::new("kube-apiserver", [] as [&str; 0]);
        let (is_of_node, now_ms) = (is_node(member), OsClock.unix_ms());
        let issued = match is_of_node {
            // Only its kubelet shows this. With a certificate of the cluster's CA, a node could pose as the API.
            true => ClusterCa::generate(&self.name, now_ms)?.issue_serving(
                &self.name,
                &self.names()?,
                self.lifetime,
                now_ms,
            )?,
            false => self.issue(member, Usage::Serving, &subject, self.lifetime).await?,
        };
        let info = self
            .vault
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
        *slot = Some(Serving {
            holder: Arc::clone(&holder),
            due_ms,
            until_ms: issued.not_after_ms(),
            issued,
            is_of_node,
            bundle,
        });
        Ok(holder)
    }

    /// A kubeconfig for `subject`.
    pub fn kubeconfig<'a>(
        &'a self,
        member: &'a Member,
        server: Option<String>,
        subject: &'a ClientSubject,
    ) -> BoxFuture<'a, Result<Kubeconfig>> {
        Box::pin(async move {
            let info = self
                .vault
                .info()
                .borrow()
                .clone()
                .context("the cluster's authority is not known yet")?;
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

    /// Writes the administrator's kubeconfig and says when to do so again. A node has none.
    pub fn write_admin<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            if is_node(member) {
                *self.admin.lock() = None;
                // Left from its time as a control member, and revoked since.
                let _ = std::fs::remove_file(&self.kubeconfig_path);
                return Ok(u64::MAX);
            }
            let kubeconfig = self.kubeconfig(member, None, &ClientSubject::admin()).await?;
            kubeconfig.write(&self.kubeconfig_path)?;
            *self.admin.lock() = Some((kubeconfig.server.clone(), kubeconfig.client.not_before_ms()));
            *self.admin_bundle.lock() = bundle_of(&kubeconfig.client, &kubeconfig.authority_pem);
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

    /// Renews both when they are due, until `stop`. A failure is retried soon: there is a third of the life left.
    pub fn run(
        self: Arc<Self>,
        member: Member,
        mut admin_due_ms: u64,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut serving_due_ms = self.serving_due_ms();
            loop {
                let now_ms = OsClock.unix_ms();
                let next_ms = serving_due_ms.min(admin_due_ms).saturating_sub(now_ms);
                let wait = Duration::from_millis(next_ms).clamp(Duration::from_millis(200), LOOK_AGAIN);
                tokio::select! {
                    () = tokio::time::sleep(wait) => {}
                    () = stop.cancelled() => return,
                }
                if let Some(due_ms) = self.refreshed.lock().take() {
                    (serving_due_ms, admin_due_ms) = (self.serving_due_ms(), due_ms);
                }
                let now_ms = OsClock.unix_ms();
                if now_ms >= serving_due_ms {
                    match self.renew_serving(&member).await {
                        Ok(_) => tracing::info!("the API's serving certificate was renewed"),
                        Err(error) => {
                            self.failures.fetch_add(1, Ordering::Relaxed);
                            tracing::warn!(error = %format!("{error:#}"), "the API's serving certificate is due and could not be renewed")
                        }
                    }
                    serving_due_ms = self.serving_due_ms().max(now_ms + 1_000);
                }
                if now_ms >= admin_due_ms {
                    admin_due_ms = match self.write_admin(&member).await {
                        Ok(due_ms) => due_ms.max(now_ms + 1_000),
                        Err(error) => {
                            tracing::warn!(error = %format!("{error:#}"), "the administrator's certificate is due and could not be renewed");
                            now_ms + 5_000
                        }
                    };
                }
            }
        })
    }

    /// Sets this member's addresses and the URL of its API, for the certificates that are issued from now on.
    pub fn set_addresses(&self, own: Own, api_url: &str) {
        *self.reached_at.lock() = (own, api_url.to_owned());
    }

    /// Returns whether a certificate lacks one of this member's names, is not valid yet because the clock was set back,
    /// or is of another class or CA. A replica signs only the names that gossip has brought it.
    pub fn is_outdated(&self, member: &Member) -> bool {
        let (now_ms, names) = (OsClock.unix_ms(), self.names().unwrap_or_default());
        let info = self.vault.info().borrow().clone();
        let is_old = |bundle: &str| {
            info.as_ref()
                .is_some_and(|info| info.authority_certificate_pem != bundle)
        };
        let is_admin_old = is_old(&self.admin_bundle.lock());
        let is_wrong = |serving: &Serving| {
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

    /// Replaces the serving certificate and the administrator's kubeconfig.
    pub fn refresh<'a>(&'a self, member: &'a Member) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // A former node is outdated only by its serving certificate, so that one waits for its first kubeconfig.
            let due_ms = match self.write_admin(member).await {
                Err(error) if self.admin.lock().is_none() => return Err(error),
                due_ms => self.renew_serving(member).await.and(due_ms)?,
            };
            *self.refreshed.lock() = Some(due_ms);
            Ok(())
        })
    }

    /// Returns how often a renewal of the serving certificate has failed.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    fn serving_due_ms(&self) -> u64 {
        self.serving.lock().as_ref().map_or(0, |serving| serving.due_ms)
    }

    /// When the certificate that the listener shows ends, milliseconds since the Unix epoch; `None` before the first.
    pub fn serving_until_ms(&self) -> Option<u64> {
        self.serving.lock().as_ref().map(|serving| serving.until_ms)
    }
}

/// Returns the bundle if its first CA has signed the certificate, and else an empty text.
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

/// Signs a member's request: names are restricted to those the cluster knows that member by.
pub fn answer_sign(vault: &Vault, member: &Member, peer: MemberId, payload: &[u8]) -> Result<Vec<u8>, String> {
    let opened = vault
        .material()
        .ok_or("this member does not keep the authority's key")?;
    let request: SignRequest =
        serde_json::from_slice(payload).map_err(|error| format!("a malformed request: {error}"))?;
    let known = member.known();
    let admitted = known.chain().member(&peer).ok_or("only members get certificates")?;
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
        tracing::warn!(member = %admitted.name, refused = %signed.refused.join(", "), "names were left out of a certificate");
    }
    Ok(signed.certificate.to_vec())
}

/// The names of the API, the member's own, and the addresses it announced or is connected from.
pub(super) fn allowed_names(service_cidr: &str, member: &Member, peer: MemberId, name: &str) -> Result<ServingNames> {
    let mut names = ServingNames::api_server("cluster.local", &[first_service_address(service_cidr)?])?;
    names.add_host(name)?;
    let everyone = member.watch_everyone().borrow().clone();
    if let Some(heard) = everyone.get(&peer) {
        for address in &heard.announcement.addresses {
            names.add_ip(address.ip());
        }
        let extra = super::announce::Extra::of(&heard.announcement);
        for ip in extra.ips {
            names.add_ip(ip);
        }
        for host in extra.hosts {
            // An announced name that is no name is simply not served.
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
