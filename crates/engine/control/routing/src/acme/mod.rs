//! The controller that gets certificates from an ACME server, and renews them.
//!
//! Only the leader orders, so a certificate is issued once for the cluster. It is stored in the Secret that the listener
//! or Ingress names, and reaches the members like any other. Orders run side by side, and each namespace has a limit,
//! so that one's failing orders delay no other's.

pub mod client;
mod error;
pub mod plan;
mod quota;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, Controller, ControllerContext, EventKind, EventRecorder, Key, Requeue, TypedClient,
};
use engenho_gateway_config::KeyPair;
use foundation::task;
use futures_util::FutureExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::client::Server;
use self::error::AcmeError;
use self::quota::Quotas;
use crate::feed::Feed;
use crate::host::{Health, Host};
use crate::names::{EVENT_USER, SYSTEM};
use crate::order::{ANNOTATION, Order};
use crate::status::{EVENT_PERIOD, EventQuota, reference};
use crate::translate::report::Problem;
use crate::trigger::Trigger;

/// The ConfigMap in kube-system with the server's settings.
const SETTINGS: &str = "engenho-acme";
const ORDER_DEADLINE: Duration = Duration::from_secs(180);
/// Delays after failed orders. Let's Encrypt allows five failures an hour for each name.
const BACKOFF_MIN: Duration = Duration::from_secs(60);
const BACKOFF_MAX: Duration = Duration::from_secs(4 * 3_600);
/// Orders in progress, for one namespace and for the cluster.
const RUNNING_PER_NAMESPACE_MAX: usize = 2;
const RUNNING_MAX: usize = 64;

/// The last failure for one Secret. It applies while the order and the server stay the same.
struct Failure {
    of: (Order, Option<Server>),
    message: String,
    count: u32,
    retry_at: Instant,
}

/// An order in progress. Dropping it cancels the order.
struct Running {
    of: (Order, Option<Server>),
    result: oneshot::Receiver<Result<(), AcmeError>>,
    _task: AbortOnDropHandle<()>,
}

/// The state that orders in progress share.
struct Orderer {
    context: ControllerContext,
    objects: TypedClient,
    hosts: watch::Receiver<Vec<Host>>,
    feed: Arc<Feed>,
    /// Held while the account is read or created, so that there is only one.
    account: tokio::sync::Mutex<()>,
}

pub struct Issuer {
    orderer: Arc<Orderer>,
    recorder: EventRecorder,
    orders: watch::Receiver<Vec<Order>>,
    trigger: Trigger,
    failures: BTreeMap<Key, Failure>,
    running: BTreeMap<Key, Running>,
    quotas: Quotas,
    events: EventQuota,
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
            orderer: Arc::new(Orderer {
                context: context.clone(),
                objects: context.privileged_client(Self::NAME),
                hosts,
                feed,
                account: tokio::sync::Mutex::default(),
            }),
            recorder: context.recorder_as("engenho-acme", EVENT_USER),
            orders,
            trigger,
            failures: BTreeMap::new(),
            running: BTreeMap::new(),
            quotas: Quotas::default(),
            events: EventQuota::default(),
        }
    }

    /// Returns the task that wakes this controller when the orders change.
    pub fn triggers(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        self.trigger
            .clone()
            .follow(self.orders.clone(), self.orderer.hosts.clone(), stop)
    }

    /// Records a failure. An Event is recorded for each failed order, and once for a problem that prevents one. Returns
    /// false if that Event must wait.
    fn fail(&mut self, of: (Order, Option<Server>), message: String, was_ordered: bool) -> bool {
        let before = self.failures.get(&of.0.secret).filter(|before| before.of == of);
        if was_ordered || before.is_none_or(|before| before.message != message) {
            if !was_ordered && !self.events.take(&of.0.owner.key.namespace) {
                return false;
            }
            let text = format!(
                "failed to get a certificate for the Secret {}: {message}",
                of.0.secret.name
            );
            let problem = Problem::new("CertificateFailed", text);
            self.recorder.record(
                reference(&of.0.owner, &of.0.uid),
                EventKind::Warning,
                problem.reason,
                problem.message,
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
        true
    }

    /// Records the results of the orders that have ended.
    fn collect(&mut self) {
        for (secret, mut running) in std::mem::take(&mut self.running) {
            match running.result.try_recv() {
                Err(_) => drop(self.running.insert(secret, running)),
                Ok(Err(error)) => _ = self.fail(running.of, error.with_causes(), true),
                Ok(Ok(())) => {
                    self.failures.remove(&secret);
                    let (order, text) = (
                        running.of.0,
                        format!("stored a new certificate in the Secret {}", secret.name),
                    );
                    self.recorder.record(
                        reference(&order.owner, &order.uid),
                        EventKind::Normal,
                        "CertificateIssued",
                        text,
                    );
                }
            }
        }
    }

    /// Starts an order if one is due and may run. Returns the time until the next check. The end of any order causes one
    /// too.
    fn check(&mut self, order: Order, server: Option<&Server>) -> Duration {
        let context = &self.orderer.context;
        let (secret, of) = (
            context.cache.get::<Secret>(&order.secret),
            (order.clone(), server.cloned()),
        );
        let (server, gateway) = match plan::check(&order, server, secret.as_deref()) {
            Ok((server, gateway)) => (server.clone(), gateway.to_owned()),
            Err(problem) => {
                return if self.fail(of, problem, false) {
                    BACKOFF_MAX
                } else {
                    EVENT_PERIOD
                };
            }
        };
        let due_in = plan::due_in(
            &order.hosts,
            &server.directory,
            secret.as_deref(),
            context.now_unix_ms(),
        );
        let failure = self.failures.get(&order.secret).filter(|failure| failure.of == of);
        let wait = due_in.max(failure.map_or(Duration::ZERO, |failure| {
            failure.retry_at.saturating_duration_since(Instant::now())
        }));
        if !wait.is_zero() {
            return wait;
        }
        let namespace = &order.secret.namespace;
        let own = self
            .running
            .keys()
            .filter(|secret| secret.namespace == *namespace)
            .count();
        if own >= RUNNING_PER_NAMESPACE_MAX || self.running.len() >= RUNNING_MAX {
            return BACKOFF_MAX;
        }
        if let Err(wait) = self.quotas.take(
            namespace,
            failure.is_some_and(|failure| failure.count > 0),
            Instant::now(),
        ) {
            let message = "this namespace has placed too many orders; this one is placed as soon as its limit allows";
            return if self.fail(of, message.to_owned(), false) {
                wait
            } else {
                wait.min(EVENT_PERIOD)
            };
        }
        let (orderer, trigger, (sender, result)) =
            (Arc::clone(&self.orderer), self.trigger.clone(), oneshot::channel());
        let ordering = task::isolated("ACME order", async move {
            let issuing = AssertUnwindSafe(Box::pin(orderer.issue(&order, &server, &gateway, secret.as_deref())));
            let _ = sender.send(
                match tokio::time::timeout(ORDER_DEADLINE, issuing.catch_unwind()).await {
                    Ok(Ok(issued)) => issued,
                    Ok(Err(_)) => Err(AcmeError::Panicked),
                    Err(_) => Err(AcmeError::TimedOut),
                },
            );
            trigger.fire();
        });
        self.running.insert(
            of.0.secret.clone(),
            Running {
                of,
                result,
                _task: AbortOnDropHandle::new(ordering.spawn()),
            },
        );
        BACKOFF_MAX
    }
}

impl Orderer {
    async fn issue(
        &self,
        order: &Order,
        server: &Server,
        gateway: &str,
        before: Option<&Secret>,
    ) -> Result<(), AcmeError> {
        let account_key = Key::new(
            SYSTEM,
            &format!(
                "{SETTINGS}-account-{}",
                &blake3::hash(server.directory.as_bytes()).to_hex()[..10]
            ),
        );
        let mut creating = Some(self.account.lock().await);
        let stored = self.objects.get::<Secret>(&account_key).await.map_err(Box::new)?;
        let credentials = stored
            .as_ref()
            .and_then(|secret| secret.data.as_ref()?.get("account.json"));
        creating.take_if(|_| credentials.is_some());
        let (account, created) = server.account(credentials.map(|json| json.0.as_slice())).await?;
        if let Some(json) = created {
            let mut secret = stored.clone().unwrap_or_default();
            secret.data = Some([("account.json".to_owned(), ByteString(json))].into());
            self.store(&account_key, secret).await?;
        }
        drop(creating);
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
        if is_due {
            return Err(AcmeError::AlreadyDue);
        }
        self.store(&order.secret, secret).await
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

impl Controller for Issuer {
    const NAME: &'static str = "acme";

    fn signal(&self) -> Option<watch::Receiver<u64>> {
        Some(self.trigger.0.subscribe())
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        // First, so that the cache has the Secret of every order that counts as finished.
        self.collect();
        let cache = Arc::clone(&self.orderer.context.cache);
        cache.wait_for_sync().await?;
        let orders = plan::by_secret(&self.orders.borrow());
        let settings = cache.get::<ConfigMap>(&Key::new(SYSTEM, SETTINGS));
        let server = settings.map(|settings| Server::of(&settings));
        self.failures.retain(|secret, _| orders.contains_key(secret));
        // A namespace that has lost a name must not get its certificate.
        self.running.retain(|secret, running| {
            orders
                .get(secret)
                .is_some_and(|order| running.of.0.hosts.is_subset(&order.hosts))
        });
        let mut idle = Vec::from_iter(
            orders
                .into_values()
                .filter(|order| !self.running.contains_key(&order.secret)),
        );
        let now = Instant::now();
        // The namespaces with the fewest recent orders go first, and within each the orders that failed least.
        idle.sort_by_cached_key(|order| {
            let failures = self.failures.get(&order.secret).map_or(0, |failure| failure.count);
            (self.quotas.debt(&order.secret.namespace, now), failures)
        });
        let mut next = now + BACKOFF_MAX;
        for order in idle {
            let wait = self.check(order, server.as_ref());
            next = next.min(Instant::now() + wait.min(BACKOFF_MAX));
        }
        Ok(Requeue::After(next.saturating_duration_since(Instant::now())))
    }
}
