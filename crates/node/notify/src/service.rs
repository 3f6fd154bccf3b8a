//! A member's part in notifications: its calls, its announcement, its ledger file and its HTTP requests.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_admin::{Handlers, Reach, Route, call};
use engenho_host::announcer::Announcer;
use engenho_http::{Client, Method, Options, StatusCode, Trust};
use foundation::failure::{Failure, FailureKind};
use foundation::finding::{Finding, Findings};
use foundation::versioned::Format;
use futures_util::future::{BoxFuture, OptionFuture};
use revoada::calls::{CallTable, Callers, Deferred, Empty, Json};
use revoada::{Member, mesh_call};
use serde::{Deserialize, Serialize};
use tokio::sync::{OnceCell, watch};

use crate::events;
use crate::ledger::{self, Entry, Ledger};
use crate::message::{self, Origin, Request};
use crate::plan;
use crate::receiver::{Receiver, SecretUrl, Targets};
use crate::sender::Sender;

/// The file in the data directory that has the ledger, so that a restart of all members repeats nothing.
pub const LEDGER_FILE: &str = "notifications.json";
const FORMAT: Format = Format { version: 1 };

const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval of the member's own checks.
pub(crate) const OWN_CHECKS: Duration = Duration::from_secs(5);
/// Number of findings that the sender takes from one member.
pub(crate) const OWN_MAX: usize = 32;

/// Returns the findings that only the called member knows.
#[derive(Default)]
pub(crate) struct ListOwn;

mesh_call!(ListOwn as Empty => Vec<Finding> as Json<{ 256 << 10 }>, "findings", Callers::Control);

/// Merges the sender's ledger into the called member's, and returns the result.
#[derive(Serialize, Deserialize)]
pub(crate) struct Exchange(pub Ledger);

mesh_call!(Exchange as Json => Ledger as Json, "notify-ledger", Callers::Control);

/// Sends a test to `notify`, and calls `heartbeat`.
#[derive(Serialize, Deserialize)]
pub struct SendTest;

call!(SendTest => Vec<TestResult>, Route::post("/v1/notify/test", Reach::ClusterAdmin));

/// The result of the test of one setting that has a value.
#[derive(Debug, Serialize, Deserialize)]
pub struct TestResult {
    /// `notify` or `heartbeat`.
    pub setting: String,
    /// The protocol, such as `ntfy`.
    pub kind: String,
    /// The reason why the request failed.
    pub error: Option<String>,
}

/// The failure of a request. It has nothing of the URL, or of the response's body, which may quote the URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeliveryError {
    #[error("{0}")]
    Unreachable(String),
    #[error("the server answered {0}")]
    Refused(StatusCode),
}

/// The parts of a running member that notifications use.
pub struct NotifierSetup {
    /// The member.
    pub member: Member,
    /// The member's name.
    pub name: String,
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// The member's gossip announcement.
    pub announcer: Arc<Announcer>,
    /// The member's registry.
    pub findings: Arc<Findings>,
    /// A client that may write Events.
    pub api: engenho_client::Client,
}

/// The notifications of one member.
pub struct Notifier {
    pub(crate) setup: NotifierSetup,
    pub(crate) targets: watch::Sender<Targets>,
    pub(crate) ledger: watch::Sender<Ledger>,
    client: OnceCell<Client>,
}

impl Notifier {
    /// Loads the ledger. Blocks.
    pub fn new(setup: NotifierSetup) -> Self {
        let ledger = FORMAT
            .read::<Ledger>(&setup.data_dir.join(LEDGER_FILE))
            .unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to load the record of sent notifications");
                None
            });
        Self {
            setup,
            targets: watch::Sender::default(),
            ledger: watch::Sender::new(ledger.unwrap_or_default()),
            client: OnceCell::new(),
        }
    }

    /// Applies the settings. A new receiver gets all current findings.
    pub fn configure(&self, targets: Targets) {
        let receiver = targets.notify.as_ref().map(Receiver::digest);
        if let Some(receiver) = receiver.filter(|digest| *digest != self.ledger.borrow().receiver) {
            self.ledger.send_replace(Ledger {
                receiver,
                ..Ledger::default()
            });
        }
        if *self.targets.borrow() != targets {
            self.targets.send_replace(targets);
        }
    }

    /// Runs the member's part. Never returns.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let sender = Box::pin(Sender::run(&self));
            let events = Box::pin(events::run(&self.setup));
            tokio::join!(self.announce_own(), self.save(), sender, events);
        })
    }

    /// Adds the handlers of the sender's mesh calls.
    pub fn register_calls(table: &mut CallTable, notifier: &Deferred<Self>) {
        table.add_deferred(notifier, |notifier, _, _: ListOwn| async move { Ok(notifier.own()) });
        table.add_deferred(notifier, |notifier, _, request: Exchange| async move {
            notifier.ledger.send_if_modified(|ledger| ledger.merge(request.0));
            let merged = notifier.ledger.borrow().clone();
            Ok(merged)
        });
    }

    /// Returns the handlers of the admin API.
    pub fn handlers() -> Handlers<Self> {
        let mut handlers = Handlers::<Self>::default();
        handlers.add(Self::test);
        handlers
    }

    fn own(&self) -> Vec<Finding> {
        let own = self.setup.findings.own();
        let urgent = own.iter().filter(|finding| finding.needs_person());
        urgent.take(OWN_MAX).map(plan::bounded).collect()
    }

    /// Gossips a digest of the member's own findings, so that others ask only after a change. Never returns.
    async fn announce_own(&self) {
        let mut announced = None;
        loop {
            let keys = Vec::from_iter(BTreeSet::from_iter(self.own().iter().map(ledger::key))).join("\n");
            let digest = (!keys.is_empty()).then(|| blake3::hash(keys.as_bytes()).to_hex()[..8].to_owned());
            if digest != announced {
                announced.clone_from(&digest);
                self.setup.announcer.update(|_, extra| extra.findings = digest);
            }
            tokio::select! {
                () = self.setup.findings.changed() => {}
                () = self.setup.member.tick(OWN_CHECKS) => {}
            }
        }
    }

    /// Writes each change of the ledger. No notification waits for that, because the disk may be the problem.
    async fn save(&self) {
        let mut changes = self.ledger.subscribe();
        while changes.changed().await.is_ok() {
            let ledger = changes.borrow_and_update().clone();
            let path = self.setup.data_dir.join(LEDGER_FILE);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || FORMAT.write(&path, &ledger)).await {
                tracing::warn!(%error, "failed to save the record of sent notifications");
            }
        }
    }

    async fn test(&self, _: SendTest) -> Result<Vec<TestResult>, Failure> {
        let member = &self.setup.member;
        member.require_control().map_err(|error| Failure {
            kind: FailureKind::Refused,
            message: error.to_string(),
        })?;
        let targets = self.targets.borrow().clone();
        let finding = Finding::notice("NotifyTest", "this is a test of the cluster's notifications", "");
        let entries = [Ledger::default().fire(finding.about_cluster(), member.clock().unix_ms())];
        let result = |setting: &str, kind: &str, sent: Result<(), DeliveryError>| TestResult {
            setting: setting.to_owned(),
            kind: kind.to_owned(),
            error: sent.err().map(|error| error.to_string()),
        };
        let notify = OptionFuture::from(targets.notify.as_ref().map(|receiver| self.deliver(receiver, &entries)));
        let heartbeat = OptionFuture::from(targets.heartbeat.as_ref().map(|url| self.beat(url)));
        let (notify, heartbeat) = tokio::join!(notify, heartbeat);
        let kind = targets.notify.as_ref().map_or("", |receiver| receiver.kind.name());
        let notify = notify.map(|sent| result("notify", kind, sent));
        let heartbeat = heartbeat.map(|sent| result("heartbeat", "GET", sent));
        Ok(notify.into_iter().chain(heartbeat).collect())
    }

    pub(crate) async fn deliver(&self, receiver: &Receiver, entries: &[Entry]) -> Result<(), DeliveryError> {
        let member = &self.setup.member;
        let origin = Origin {
            cluster: member.cluster().short(),
            member: self.setup.name.clone(),
        };
        let request = message::request(receiver.kind, &origin, entries, member.clock().unix_ms());
        Box::pin(self.send(&receiver.url, Some(request))).await
    }

    pub(crate) async fn beat(&self, url: &SecretUrl) -> Result<(), DeliveryError> {
        Box::pin(self.send(url, None)).await
    }

    /// Posts a request, or else sends a GET.
    async fn send(&self, url: &SecretUrl, content: Option<Request>) -> Result<(), DeliveryError> {
        let unreachable = |error: engenho_http::Error| DeliveryError::Unreachable(url.hide_in(&error.to_string()));
        let create = || async {
            let mut options = Options::new(Trust::HostAnd(Vec::new()));
            options.timeout = Some(REQUEST_TIMEOUT);
            options.client()
        };
        let client = self.client.get_or_try_init(create).await.map_err(unreachable)?;
        let method = if content.is_some() { Method::POST } else { Method::GET };
        let mut request = client.request(method, url.0.clone());
        if let Some(Request { headers, body }) = content {
            for (name, value) in headers {
                request = request.header(name, value);
            }
            request = request.body(body);
        }
        let status = client.send(request).await.map_err(unreachable)?.status();
        match status.is_success() {
            true => Ok(()),
            false => Err(DeliveryError::Refused(status)),
        }
    }
}
