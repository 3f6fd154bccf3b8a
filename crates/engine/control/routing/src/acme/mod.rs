//! The controller that gets certificates from an ACME server, and renews them.
//!
//! Only the leader orders, so a certificate is issued once for the cluster. It is stored in the Secret that the listener
//! or Ingress names, and reaches the members like any other. Orders run side by side, and each namespace has a limit,
//! so that one's failing orders delay no other's.

pub(crate) mod client;
pub(crate) mod dns;
mod error;
mod orderer;
mod plan;
pub(crate) mod progress;
mod quota;
pub(crate) mod renewal;
mod settings;
pub(crate) mod transport;
pub(crate) mod wildcards;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{
    ControlError, ControllerContext, EventKind, EventRecorder, Key, Reconciler, Requeue, Watches, times,
};
use foundation::task;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::orderer::{Attempt, Orderer, Outcome};
use self::progress::{BACKOFF_MAX, PREFIX, Progress, key_of};
use self::quota::Quotas;
use self::renewal::Advice;
use self::settings::{SETTINGS, Server, is_setting};
use crate::feed::Feed;
use crate::host::Host;
use crate::names::{EVENT_USER, SYSTEM};
use crate::order::Order;
use crate::status::{EVENT_PERIOD, EventQuota, reference};
use crate::translate::report::Problem;
use crate::trigger::Trigger;

/// Interval between checks of an order whose wildcard lacks a grant. No watch reports one.
const GRANT_CHECK: Duration = Duration::from_secs(10);

/// Orders in progress, for one namespace and for the cluster.
const RUNNING_PER_NAMESPACE_MAX: usize = 2;
const RUNNING_MAX: usize = 64;

enum Finished {
    Attempt(Outcome),
    Poll(Advice),
}

/// An order or a request for renewal information in progress. Dropping it cancels that.
struct Running {
    order: Order,
    result: oneshot::Receiver<Finished>,
    _task: AbortOnDropHandle<()>,
}

/// The controller's state. Its maps are keyed by the certificate's Secret.
pub(crate) struct Issuer {
    orderer: Arc<Orderer>,
    recorder: EventRecorder,
    orders: watch::Receiver<Vec<Order>>,
    trigger: Trigger,
    /// The problem that prevents an order, once an Event has reported it.
    reported: BTreeMap<Key, (Order, String)>,
    /// State that could not be stored, and takes precedence over the stored one.
    unsaved: BTreeMap<Key, Progress>,
    advice: BTreeMap<Key, Advice>,
    running: BTreeMap<Key, Running>,
    quotas: Quotas,
    events: EventQuota,
}

fn is_progress(secret: &Key) -> bool {
    *secret.namespace == *SYSTEM && secret.name.starts_with(PREFIX)
}

impl Issuer {
    pub(crate) fn new(
        context: &ControllerContext,
        orders: watch::Receiver<Vec<Order>>,
        hosts: watch::Receiver<Vec<Host>>,
        feed: Arc<Feed>,
    ) -> Self {
        let (trigger, wanted) = (Trigger::default(), orders.clone());
        trigger.on::<ConfigMap>(&context.cache, |map, _| Key::of(map) == Key::new(SYSTEM, SETTINGS));
        trigger.on::<Secret>(&context.cache, move |secret, _| {
            let key = Key::of(secret);
            is_setting(&key) || is_progress(&key) || wanted.borrow().iter().any(|order| order.secret == key)
        });
        Self {
            orderer: Arc::new(Orderer {
                context: context.clone(),
                objects: context.privileged_client(Certificates::NAME),
                hosts,
                feed,
                account: tokio::sync::Mutex::default(),
            }),
            recorder: context.recorder_as("engenho-acme", EVENT_USER),
            orders,
            trigger,
            reported: BTreeMap::new(),
            unsaved: BTreeMap::new(),
            advice: BTreeMap::new(),
            running: BTreeMap::new(),
            quotas: Quotas::default(),
            events: EventQuota::default(),
        }
    }

    /// Returns the task that wakes this controller when the orders change.
    pub(crate) fn triggers(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        self.trigger
            .clone()
            .follow(self.orders.clone(), self.orderer.hosts.clone(), stop)
    }

    fn warn(&self, order: &Order, message: &str) {
        let text = format!(
            "failed to get a certificate for the Secret {}: {message}",
            order.secret.name
        );
        let problem = Problem::new("CertificateFailed", text);
        self.recorder.record(
            reference(&order.owner, &order.uid),
            EventKind::Warning,
            problem.reason,
            problem.message,
        );
    }

    /// Records one Event for a problem that prevents an order. Returns the time until the next check.
    fn report(&mut self, order: Order, message: String) -> Duration {
        let problem = (order, message);
        if self.reported.get(&problem.0.secret) != Some(&problem) {
            if !self.events.take(&problem.0.owner.key.namespace) {
                return EVENT_PERIOD;
            }
            self.warn(&problem.0, &problem.1);
            self.reported.insert(problem.0.secret.clone(), problem);
        }
        BACKOFF_MAX
    }

    /// Records the results of the tasks that have ended.
    fn collect(&mut self) {
        for (secret, mut running) in std::mem::take(&mut self.running) {
            match running.result.try_recv() {
                Err(TryRecvError::Empty) => drop(self.running.insert(secret, running)),
                Err(TryRecvError::Closed) => {}
                Ok(Finished::Poll(advice)) => drop(self.advice.insert(secret, advice)),
                Ok(Finished::Attempt(outcome)) => self.conclude(running.order, outcome),
            }
        }
    }

    fn conclude(&mut self, order: Order, outcome: Outcome) {
        if let Err(error) = &outcome.result {
            let next = match outcome.progress.has_certificate() {
                true => "the issued certificate is kept until it can be stored".to_owned(),
                false => format!("the next try is at {}", times::text(outcome.progress.retry_unix_ms)),
            };
            self.warn(&order, &format!("{}; {next}", error.with_causes()));
        } else {
            self.advice.remove(&order.secret);
            let text = format!("stored a new certificate in the Secret {}", order.secret.name);
            self.recorder.record(
                reference(&order.owner, &order.uid),
                EventKind::Normal,
                "CertificateIssued",
                text,
            );
        }
        if !outcome.is_saved {
            self.unsaved.insert(order.secret, outcome.progress);
        }
    }

    fn progress(&self, secret: &Key) -> Progress {
        let stored = || {
            let stored = self.orderer.context.cache.get::<Secret>(&key_of(secret))?;
            Progress::read(&stored)
        };
        self.unsaved.get(secret).cloned().or_else(stored).unwrap_or_default()
    }

    fn has_room(&self, namespace: &str) -> bool {
        let own = self.running.keys().filter(|secret| *secret.namespace == *namespace);
        own.count() < RUNNING_PER_NAMESPACE_MAX && self.running.len() < RUNNING_MAX
    }

    fn start(&mut self, order: Order, work: BoxFuture<'static, Finished>) {
        let (trigger, (sender, result)) = (self.trigger.clone(), oneshot::channel());
        let working = task::isolated("ACME order", async move {
            let _ = sender.send(work.await);
            trigger.fire();
        });
        self.running.insert(
            order.secret.clone(),
            Running {
                order,
                result,
                _task: AbortOnDropHandle::new(working.spawn()),
            },
        );
    }

    /// Starts an order or a request for renewal information, if one is due and may run. Returns the time until the next
    /// check. The end of any task causes one too.
    fn check(&mut self, order: Order, server: Option<&Arc<Server>>) -> Duration {
        let orderer = Arc::clone(&self.orderer);
        let (secret, now) = (
            orderer.context.cache.get::<Secret>(&order.secret),
            orderer.context.now_unix_ms(),
        );
        let (server, solvers) = match plan::check(&order, server, secret.as_deref()) {
            Ok(checked) => checked,
            Err(problem) => return self.report(order, problem),
        };
        match wildcards::refusal(&ApiServer::of(&orderer.context.deps.api).loopback(), &order) {
            Ok(None) => {}
            Ok(Some(problem)) => return self.report(order, problem).min(GRANT_CHECK),
            Err(status) => return self.report(order, status.message).min(GRANT_CHECK),
        }
        if !self.has_room(&order.secret.namespace) {
            return BACKOFF_MAX;
        }
        let mut progress = self.progress(&order.secret);
        progress.adapt(plan::terms(&order, &server), &server.directory, &order.hosts);
        let backoff_ms = progress.backoff_ms(now);
        if backoff_ms > 0 {
            return Duration::from_millis(backoff_ms);
        }
        let (mut replaces, mut is_early) = (None, false);
        if let Some(leaf) = plan::current(&order.hosts, &server.directory, secret.as_deref()) {
            let advice = self.advice.get(&order.secret);
            // The interval applies to the Secret, so that rewriting that causes no further requests.
            let next_poll = match leaf.id {
                Some(_) => advice.map_or(0, |advice| advice.next_poll(now)),
                None => u64::MAX,
            };
            let advice = advice.filter(|advice| Some(&advice.id) == leaf.id.as_ref());
            let window = advice.and_then(|advice| advice.window_unix_ms.clone());
            if let Some(id) = leaf
                .id
                .clone()
                .filter(|_| next_poll <= now && now < leaf.valid_unix_ms.end)
            {
                self.start(
                    order,
                    Box::pin(async move { Finished::Poll(Advice::poll(&server, id, window, now).await) }),
                );
                return BACKOFF_MAX;
            }
            let due = match &window {
                Some(window) => leaf.advised_unix_ms(window, progress.early_from_unix_ms),
                None => leaf.due_unix_ms(),
            };
            if now < due {
                return Duration::from_millis(due.min(next_poll).saturating_sub(now));
            }
            is_early = now < leaf.due_unix_ms();
            replaces = window.and(leaf.id);
        }
        if !progress.has_certificate()
            && let Err(wait) = self
                .quotas
                .take(&order.secret.namespace, progress.failures > 0, Instant::now())
        {
            let message = "this namespace has placed too many orders; this one is placed as soon as its limit allows";
            return wait.min(self.report(order, message.to_owned()));
        }
        self.reported.remove(&order.secret);
        self.unsaved.remove(&order.secret);
        let attempt = Attempt {
            order: order.clone(),
            server,
            solvers,
            replaces,
            is_early,
        };
        self.start(
            order,
            Box::pin(async move { Finished::Attempt(orderer.run(&attempt, progress).await) }),
        );
        BACKOFF_MAX
    }

    /// Returns the stored state to delete. Age decides, because a new leader does not know the orders at once.
    fn stale_progress(&self) -> Vec<Key> {
        let (context, mut stale) = (&self.orderer.context, Vec::new());
        for secret in context.cache.in_namespace::<Secret>(SYSTEM) {
            let key = Key::of(&*secret);
            if is_progress(&key)
                && Progress::read(&secret).is_some_and(|progress| progress.is_stale(context.now_unix_ms()))
                && self.running.keys().all(|target| key_of(target) != key)
            {
                stale.push(key);
            }
        }
        stale
    }
}

/// Runs an [`Issuer`].
pub(crate) struct Certificates {
    trigger: Trigger,
    issuer: tokio::sync::Mutex<Issuer>,
}

impl From<Issuer> for Certificates {
    fn from(issuer: Issuer) -> Self {
        Self {
            trigger: issuer.trigger.clone(),
            issuer: issuer.into(),
        }
    }
}

impl Reconciler for Certificates {
    const NAME: &'static str = "acme";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.clock_jumps().singleton().signal(self.trigger.0.subscribe());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        self.issuer.lock().await.sync().await
    }
}

impl Issuer {
    async fn sync(&mut self) -> Result<Requeue, ControlError> {
        // First, so that the cache has the Secrets of every order that counts as finished.
        self.collect();
        let cache = Arc::clone(&self.orderer.context.cache);
        cache.wait_for_sync().await?;
        let orders = plan::by_secret(&self.orders.borrow());
        let server = Server::read(&cache);
        self.reported.retain(|secret, _| orders.contains_key(secret));
        self.unsaved.retain(|secret, _| orders.contains_key(secret));
        self.advice.retain(|secret, _| orders.contains_key(secret));
        // A namespace that has lost a name must not get its certificate.
        self.running.retain(|secret, running| {
            orders
                .get(secret)
                .is_some_and(|order| running.order.hosts.is_subset(&order.hosts))
        });
        let mut idle = Vec::from_iter(
            orders
                .into_values()
                .filter(|order| !self.running.contains_key(&order.secret)),
        );
        let now = Instant::now();
        // The namespaces with the fewest recent orders go first, and within each the orders that failed least.
        idle.sort_by_cached_key(|order| {
            (
                self.quotas.debt(&order.secret.namespace, now),
                self.progress(&order.secret).failures,
            )
        });
        let mut next = now + BACKOFF_MAX;
        for order in idle {
            let wait = self.check(order, server.as_ref());
            next = next.min(Instant::now() + wait.min(BACKOFF_MAX));
        }
        let stale = self.stale_progress();
        for key in stale {
            if let Err(error) = self.orderer.delete(&key).await {
                tracing::warn!(secret = %key, %error, "failed to delete the state of an ACME order");
            }
        }
        Ok(Requeue::After(next.saturating_duration_since(Instant::now())))
    }
}
