//! One attempt to get a certificate into its Secret.
//!
//! The private key and the order's URL are stored before the server is asked to issue. Whatever fails after that, the
//! next attempt continues with the same certificate, on any leader.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControllerContext, Delete, Key, TypedClient};
use futures_util::FutureExt;
use instant_acme::{Account, CertificateIdentifier};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use tokio::sync::watch;

use super::client::{self, Exchange, Solvers};
use super::error::AcmeError;
use super::plan;
use super::progress::{FIELD, Pending, Progress, REISSUE_MS, key_of};
use super::renewal::Leaf;
use super::settings::{SETTINGS, Server};
use super::transport::RetryAfter;
use crate::feed::Feed;
use crate::host::{Health, Host};
use crate::names::SYSTEM;
use crate::order::{ANNOTATION, Order};

/// The time for an attempt, besides the propagation of DNS records.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(180);
/// On the state of an order, the Secret that it is for.
const TARGET_ANNOTATION: &str = "engenho.io/acme-secret";

/// The inputs of an attempt.
pub(crate) struct Attempt {
    pub order: Order,
    pub server: Arc<Server>,
    pub solvers: Solvers,
    pub replaces: Option<CertificateIdentifier<'static>>,
    /// True if renewal information asked for it ahead of the usual time.
    pub is_early: bool,
}

/// The end of an attempt.
pub(crate) struct Outcome {
    pub result: Result<(), AcmeError>,
    pub progress: Progress,
    pub is_saved: bool,
}

/// The state that orders in progress share.
pub(crate) struct Orderer {
    pub context: ControllerContext,
    pub objects: TypedClient,
    pub hosts: watch::Receiver<Vec<Host>>,
    pub feed: Arc<Feed>,
    /// Held while the account is read or created, so that there is only one.
    pub account: tokio::sync::Mutex<()>,
}

impl Orderer {
    pub(crate) async fn run(&self, attempt: &Attempt, mut progress: Progress) -> Outcome {
        let retry_after = RetryAfter::default();
        let propagation = attempt.solvers.dns.values().map(|updater| updater.propagation).max();
        let deadline = ATTEMPT_DEADLINE + propagation.unwrap_or_default();
        let issuing = AssertUnwindSafe(Box::pin(self.issue(attempt, &mut progress, &retry_after)));
        let result = match tokio::time::timeout(deadline, issuing.catch_unwind()).await {
            Ok(Ok(issued)) => issued,
            Ok(Err(_)) => Err(AcmeError::Panicked),
            Err(_) => Err(AcmeError::TimedOut),
        };
        let now = self.context.now_unix_ms();
        if result.is_ok() {
            progress = Progress {
                early_from_unix_ms: if attempt.is_early { now + REISSUE_MS } else { 0 },
                ..Progress::default()
            };
        } else {
            progress.fail(retry_after.get(), now);
        }
        let saved = Box::pin(self.save(&attempt.order.secret, &progress)).await;
        if let Err(error) = &saved {
            tracing::warn!(secret = %attempt.order.secret, error = error.with_causes(), "failed to store the state of an ACME order");
        }
        Outcome {
            result,
            progress,
            is_saved: saved.is_ok(),
        }
    }

    async fn issue(
        &self,
        attempt: &Attempt,
        progress: &mut Progress,
        retry_after: &RetryAfter,
    ) -> Result<(), AcmeError> {
        let started = self.context.now_unix_ms();
        if !progress.has_certificate() {
            Box::pin(self.obtain(attempt, progress, retry_after)).await?;
        }
        let (pending, now) = (progress.pending.clone(), self.context.now_unix_ms());
        let usable = pending.and_then(|pending| {
            let leaf = Leaf::parse(pending.chain_pem.as_ref()?.as_bytes(), &pending.hosts)?;
            Some((pending, leaf))
        });
        // Ordering again at once would use up the server's limit on certificates with the same fault.
        let Some((pending, leaf)) = usable else {
            (progress.pending, progress.retry_unix_ms) = (None, now + REISSUE_MS);
            return Err(AcmeError::Unusable);
        };
        let is_due_when_new = leaf.due_unix_ms() <= now && pending.placed_unix_ms >= started;
        Box::pin(self.deliver(&attempt.order.secret, pending)).await?;
        if is_due_when_new {
            (progress.pending, progress.retry_unix_ms) = (None, now + REISSUE_MS);
            return Err(AcmeError::AlreadyDue);
        }
        Ok(())
    }

    /// Gets a chain into `progress`, from the pending order or else from a new one.
    async fn obtain(
        &self,
        attempt: &Attempt,
        progress: &mut Progress,
        retry_after: &RetryAfter,
    ) -> Result<(), AcmeError> {
        let account = Box::pin(self.open_account(&attempt.server, retry_after)).await?;
        let members = self.serving_members();
        let exchange = Exchange {
            account: &account,
            retry_after,
            hosts: &attempt.order.hosts,
            solvers: &attempt.solvers,
            feed: &self.feed,
            members: &members,
        };
        if let Some(pending) = &mut progress.pending {
            let is_overdue = pending.placed_unix_ms.saturating_add(REISSUE_MS) < self.context.now_unix_ms();
            let resumed = Box::pin(exchange.resume(&pending.url)).await;
            match resumed {
                Ok(None) => {}
                Ok(chain) => {
                    pending.chain_pem = chain;
                    return Ok(());
                }
                Err(error) => {
                    // An order that is stuck at the server must not prevent renewal for good.
                    progress.pending.take_if(|_| is_overdue);
                    return Err(error);
                }
            }
        }
        progress.pending = None;
        let mut order = Box::pin(exchange.authorize(attempt.replaces.clone())).await?;
        let key = rcgen::KeyPair::generate()?;
        let mut pending = Pending {
            directory: attempt.server.directory.clone(),
            hosts: attempt.order.hosts.clone(),
            url: order.url().to_owned(),
            placed_unix_ms: self.context.now_unix_ms(),
            key_pem: key.serialize_pem(),
            chain_pem: None,
        };
        progress.pending = Some(pending.clone());
        Box::pin(self.save(&attempt.order.secret, progress)).await?;
        pending.chain_pem = Some(Box::pin(exchange.finalize(&mut order, &key)).await?);
        (progress.pending, progress.failures) = (Some(pending), 0);
        Ok(())
    }

    fn serving_members(&self) -> Vec<String> {
        let hosts = self.hosts.borrow();
        let serving = hosts
            .iter()
            .filter(|host| host.serves_gateways && host.health == Health::Up);
        serving.map(|host| host.name.clone()).collect()
    }

    async fn open_account(&self, server: &Server, retry_after: &RetryAfter) -> Result<Account, AcmeError> {
        let hash = blake3::hash(server.directory.as_bytes()).to_hex();
        let key = Key::new(SYSTEM, &format!("{SETTINGS}-account-{}", &hash[..10]));
        let mut creating = Some(self.account.lock().await);
        let stored = self.objects.get::<Secret>(&key).await.map_err(Box::new)?;
        let credentials = stored
            .as_ref()
            .and_then(|secret| secret.data.as_ref()?.get("account.json"));
        let credentials = credentials.map(|json| json.0.as_slice());
        creating.take_if(|_| credentials.is_some());
        let (account, created) = client::account(server, credentials, retry_after).await?;
        if let Some(json) = created {
            let mut secret = stored.unwrap_or_default();
            secret.data = Some([("account.json".to_owned(), ByteString(json))].into());
            self.store(&key, secret).await?;
        }
        drop(creating);
        Ok(account)
    }

    /// Writes a certificate to its Secret, which may have changed since the order began.
    async fn deliver(&self, key: &Key, issued: Pending) -> Result<(), AcmeError> {
        let before = self.objects.get::<Secret>(key).await.map_err(Box::new)?;
        if before.as_ref().is_some_and(|secret| plan::issuer(secret).is_none()) {
            return Err(AcmeError::ForeignSecret);
        }
        let mut secret = before.unwrap_or_default();
        secret.type_ = Some("kubernetes.io/tls".to_owned());
        let annotations = secret.metadata.annotations.get_or_insert_default();
        annotations.insert(ANNOTATION.to_owned(), issued.directory);
        let fields = [
            ("tls.crt", issued.chain_pem.unwrap_or_default()),
            ("tls.key", issued.key_pem),
        ];
        secret
            .data
            .get_or_insert_default()
            .extend(fields.map(|(name, pem)| (name.to_owned(), ByteString(pem.into()))));
        self.store(key, secret).await
    }

    /// Stores the state for a certificate's Secret, or deletes it if it is empty.
    async fn save(&self, target: &Key, progress: &Progress) -> Result<(), AcmeError> {
        let key = key_of(target);
        if *progress == Progress::default() {
            return self.delete(&key).await;
        }
        let mut secret = self
            .objects
            .get::<Secret>(&key)
            .await
            .map_err(Box::new)?
            .unwrap_or_default();
        let annotations = secret.metadata.annotations.get_or_insert_default();
        annotations.insert(TARGET_ANNOTATION.to_owned(), target.to_string());
        secret.data = Some([(FIELD.to_owned(), ByteString(serde_json::to_vec(progress)?))].into());
        self.store(&key, secret).await
    }

    pub(crate) async fn delete(&self, key: &Key) -> Result<(), AcmeError> {
        match self.objects.delete::<Secret>(key, &Delete::default()).await {
            Err(error) if !error.is_not_found() => Err(AcmeError::Api(Box::new(error))),
            _ => Ok(()),
        }
    }

    async fn store(&self, key: &Key, mut secret: Secret) -> Result<(), AcmeError> {
        (secret.metadata.namespace, secret.metadata.name) =
            (Some(key.namespace.to_string()), Some(key.name.to_string()));
        let stored = match secret.metadata.resource_version {
            Some(_) => self.objects.replace(&secret).await,
            None => self.objects.create(&secret).await,
        };
        stored.map(drop).map_err(|error| AcmeError::Store {
            key: key.clone(),
            source: Box::new(error),
        })
    }
}
