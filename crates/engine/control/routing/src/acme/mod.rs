//! The controller that gets certificates from an ACME server, and renews them.
//!
//! Only the leader orders, so a certificate is issued once for the cluster. It is stored in the Secret that the listener
//! or Ingress names, and reaches the members like any other.

mod client;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use engenho_controller_runtime::{
    ControlError, Controller, ControllerContext, EventKind, EventRecorder, Key, Requeue, TypedClient,
};
use engenho_gateway_config::KeyPair;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::client::Server;
use crate::api::Id;
use crate::status::{EVENT_USER, reference};
use crate::{Feed, Health, Host, SYSTEM, Trigger};

/// Asks for certificates on a Gateway, ListenerSet or Ingress. On a Secret, it holds the directory that issued it.
const ANNOTATION: &str = "engenho.io/acme";
/// The ConfigMap in kube-system with the server's settings.
const SETTINGS: &str = "engenho-acme";
const ORDER_DEADLINE: Duration = Duration::from_secs(180);
/// Delays after failed orders. Let's Encrypt allows five failures an hour for each name.
const BACKOFF_MIN: Duration = Duration::from_secs(60);
const BACKOFF_MAX: Duration = Duration::from_secs(4 * 3_600);

pub fn is_wanted(annotations: &BTreeMap<String, String>) -> bool {
    annotations.get(ANNOTATION).is_some_and(|value| value == "true")
}

/// An object's wish for a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    pub owner: Id,
    pub uid: Arc<str>,
    pub secret: Key,
    pub hosts: BTreeSet<String>,
    /// The frontends that answer challenges; `None` if the Gateway has no HTTP listener.
    pub gateway: Option<String>,
}

/// The last failure for one Secret. It applies while the order and the server stay the same.
struct Failure {
    of: (Order, Option<Server>),
    message: String,
    count: u32,
    retry_at: Instant,
}

pub struct Issuer {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    orders: watch::Receiver<Vec<Order>>,
    hosts: watch::Receiver<Vec<Host>>,
    feed: Arc<Feed>,
    trigger: Trigger,
    failures: BTreeMap<Key, Failure>,
}

impl Issuer {
    pub fn new(
        context: &ControllerContext,
        orders: watch::Receiver<Vec<Order>>,
        hosts: watch::Receiver<Vec<Host>>,
        feed: Arc<Feed>,
    ) -> Self {
        let (trigger, wanted) = (Trigger::default(), orders.clone());
        trigger.on::<ConfigMap>(&context.cache, |map, _| Key::of(map) == Key::new(SYSTEM, SETTINGS));
        trigger.on::<Secret>(&context.cache, move |secret, _| {
            let key = Key::of(secret);
            wanted.borrow().iter().any(|order| order.secret == key)
        });
        Self {
            context: context.clone(),
            objects: context.privileged_client(Self::NAME),
            recorder: context.recorder_as("engenho-acme", EVENT_USER),
            orders,
            hosts,
            feed,
            trigger,
            failures: BTreeMap::new(),
        }
    }

    /// Returns the task that wakes this controller when the orders change.
    pub fn triggers(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        self.trigger
            .clone()
            .follow(self.orders.clone(), self.hosts.clone(), stop)
    }

    /// Records a failure. An Event is recorded for each failed order, and once for a problem that prevents one.
    fn fail(&mut self, of: (Order, Option<Server>), message: String, was_ordered: bool) -> Duration {
        let before = self.failures.remove(&of.0.secret).filter(|before| before.of == of);
        if was_ordered || before.as_ref().is_none_or(|before| before.message != message) {
            let text = format!(
                "failed to get a certificate for the Secret {}: {message}",
                of.0.secret.name
            );
            self.recorder.record(
                reference(&of.0.owner, &of.0.uid),
                EventKind::Warning,
                "CertificateFailed",
                text,
            );
        }
        let count = before.map_or(0, |before| before.count) + u32::from(was_ordered);
        let backoff = BACKOFF_MIN
            .saturating_mul(3_u32.saturating_pow(count.saturating_sub(1)))
            .min(BACKOFF_MAX);
        let retry_at = Instant::now() + if was_ordered { backoff } else { Duration::ZERO };
        self.failures.insert(
            of.0.secret.clone(),
            Failure {
                of,
                message,
                count,
                retry_at,
            },
        );
        backoff
    }

    /// Orders a certificate if one is due. Returns the time until the next check.
    async fn check(&mut self, order: Order, server: Option<&Server>) -> Duration {
        let (secret, of) = (
            self.context.cache.get::<Secret>(&order.secret),
            (order.clone(), server.cloned()),
        );
        let (server, gateway) = match plan::check(&order, server, secret.as_deref()) {
            Ok(checked) => checked,
            Err(problem) => return self.fail(of, problem, false).max(BACKOFF_MAX),
        };
        let due_in = plan::due_in(
            &order.hosts,
            &server.directory,
            secret.as_deref(),
            self.context.now_unix_ms(),
        );
        let failure = self.failures.get(&order.secret).filter(|failure| failure.of == of);
        let wait = due_in.max(failure.map_or(Duration::ZERO, |failure| {
            failure.retry_at.saturating_duration_since(Instant::now())
        }));
        if !wait.is_zero() {
            return wait;
        }
        let issued = tokio::time::timeout(
            ORDER_DEADLINE,
            Box::pin(self.issue(&order, server, gateway, secret.as_deref())),
        )
        .await;
        match issued
            .context("the ACME server did not finish the order in time")
            .flatten()
        {
            Ok(()) => {
                self.failures.remove(&order.secret);
                let text = format!("stored a new certificate in the Secret {}", order.secret.name);
                self.recorder.record(
                    reference(&order.owner, &order.uid),
                    EventKind::Normal,
                    "CertificateIssued",
                    text,
                );
                BACKOFF_MIN
            }
            Err(error) => self.fail(of, format!("{error:#}"), true),
        }
    }

    async fn issue(
        &self,
        order: &Order,
        server: &Server,
        gateway: &str,
        before: Option<&Secret>,
    ) -> anyhow::Result<()> {
        let account_key = Key::new(
            SYSTEM,
            &format!(
                "{SETTINGS}-account-{}",
                &blake3::hash(server.directory.as_bytes()).to_hex()[..10]
            ),
        );
        let stored = self.objects.get::<Secret>(&account_key).await?;
        let credentials = stored
            .as_ref()
            .and_then(|secret| secret.data.as_ref()?.get("account.json"));
        let (account, created) = server.account(credentials.map(|json| json.0.as_slice())).await?;
        if let Some(json) = created {
            let mut secret = stored.clone().unwrap_or_default();
            secret.data = Some([("account.json".to_owned(), ByteString(json))].into());
            self.store(&account_key, secret).await?;
        }
        let serving = |host: &&Host| host.serves_gateways && host.health == Health::Up;
        let members: Vec<String> = self
            .hosts
            .borrow()
            .iter()
            .filter(serving)
            .map(|host| host.name.clone())
            .collect();
        let KeyPair { chain_pem, key_pem } =
            client::order(&account, &order.hosts, gateway, &self.feed, &members).await?;
        let mut secret = before.cloned().unwrap_or_default();
        secret.type_ = Some("kubernetes.io/tls".to_owned());
        secret
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(ANNOTATION.to_owned(), server.directory.clone());
        let fields = [("tls.crt", chain_pem), ("tls.key", key_pem)];
        secret
            .data
            .get_or_insert_default()
            .extend(fields.map(|(name, pem)| (name.to_owned(), ByteString(pem.into()))));
        // Without this check, a server whose certificates are due at once would be asked for new ones without end.
        let is_due = plan::due_in(
            &order.hosts,
            &server.directory,
            Some(&secret),
            self.context.now_unix_ms(),
        )
        .is_zero();
        anyhow::ensure!(
            !is_due,
            "the new certificate lacks a name or is already due for renewal: check this host's clock"
        );
        self.store(&order.secret, secret).await
    }

    async fn store(&self, key: &Key, mut secret: Secret) -> anyhow::Result<()> {
        (secret.metadata.namespace, secret.metadata.name) =
            (Some(key.namespace.to_string()), Some(key.name.to_string()));
        let stored = match secret.metadata.resource_version {
            Some(_) => self.objects.replace(&secret).await,
            None => self.objects.create(&secret).await,
        };
        stored
            .map(drop)
            .with_context(|| format!("failed to store the Secret {key}"))
    }
}

impl Controller for Issuer {
    const NAME: &'static str = "acme";

    fn signal(&self) -> Option<watch::Receiver<u64>> {
        Some(self.trigger.0.subscribe())
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        self.context.cache.wait_for_sync().await?;
        let orders = plan::by_secret(&self.orders.borrow());
        let settings = self.context.cache.get::<ConfigMap>(&Key::new(SYSTEM, SETTINGS));
        let server = settings.map(|settings| Server::of(&settings));
        self.failures.retain(|secret, _| orders.contains_key(secret));
        let mut next = Instant::now() + BACKOFF_MAX;
        for order in orders.into_values() {
            let wait = self.check(order, server.as_ref()).await;
            next = next.min(Instant::now() + wait.min(BACKOFF_MAX));
        }
        Ok(Requeue::After(next.saturating_duration_since(Instant::now())))
    }
}
