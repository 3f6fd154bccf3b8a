//! The start of imported admission webhooks.
//!
//! Their configurations stay as they are, and every call is made. Until a webhook's Service has had a ready pod, a
//! failed call is waived for that Service's own pods, and for the workloads that the user has named. Other pods wait.

pub(crate) mod named;
pub(crate) mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::json::{is_empty, items, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Admitter, FailedCall, Loopback, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{ApiServer, Status};
use engenho_controller_runtime::{ControlError, Key, Manager, Reconciler, Requeue, Watches};
use serde_json::Value;

use self::plan::Need;
use crate::id::service_key;
use crate::state::State;
use crate::transaction::Transaction;
use crate::wire::Phase;

/// Time after the finish at which all waivers end.
pub(crate) const WAIVER_MS_MAX: u64 = 24 * 3_600_000;
/// Time after the finish at which pods no longer wait for a webhook that fails open.
pub(crate) const FAIL_OPEN_WAIT_MS: u64 = 300_000;

/// Returns the Services, as `NAMESPACE/NAME`, whose pods serve a webhook that may be awaited this long after the finish.
pub(crate) fn services(server: &Loopback, elapsed_ms: u64) -> Result<Vec<String>, Status> {
    let mut services = BTreeSet::new();
    for configuration in server.list(storage_key::ADMISSION_GROUP)? {
        for webhook in items(&configuration?["webhooks"]) {
            let service = &webhook["clientConfig"]["service"];
            let name = format!("{}/{}", text(&service["namespace"]), text(&service["name"]));
            let service = server.get(&service_key(&name))?.unwrap_or_default();
            let fails_open = webhook["failurePolicy"] == "Ignore";
            let wait_ms = if fails_open { FAIL_OPEN_WAIT_MS } else { WAIVER_MS_MAX };
            if elapsed_ms < wait_ms && !is_empty(&service["spec"]["selector"]) {
                services.insert(name);
            }
        }
    }
    Ok(Vec::from_iter(services))
}

/// Sets the Services to wait for, and the phase that follows from them.
pub(crate) fn set_awaited(state: &mut State, services: Vec<String>) {
    let progress = &mut state.progress;
    progress.phase = if services.is_empty() {
        Phase::Finished
    } else {
        Phase::Starting
    };
    progress.webhooks = services;
}

/// The admission plugin that waives failed calls.
pub(crate) struct Waiver;

impl Waiver {
    fn decide(&self, write: &Write<'_>, call: &FailedCall<'_>) -> Result<bool, Status> {
        let (server, info) = (write.server(), call.info);
        let Some(State {
            progress,
            finished_unix_ms,
            without_webhooks,
            ..
        }) = State::read(&server.storage().client().store)?
        else {
            return Ok(false);
        };
        if progress.phase < Phase::Starting {
            return Ok(!call.fails_open && plan::need(write.user(), info, true) == Need::Infrastructure);
        }
        let mut awaited = progress.webhooks.iter().map(String::as_str);
        let is_here = |service: &&str| service.split('/').next() == Some(&info.namespace);
        let neighbours = awaited.clone().filter(is_here);
        let Some(webhook) = awaited.find(|service| service.split_once('/') == call.service) else {
            return Ok(false);
        };
        let pod = |name: &str| {
            let key = storage_key::namespaced(storage_key::PODS, &info.namespace, name);
            server.get(&key).map(Option::unwrap_or_default)
        };
        let need = plan::need(write.user(), info, false);
        let is_early = server.now_unix_ms() < finished_unix_ms.saturating_add(FAIL_OPEN_WAIT_MS);
        if call.fails_open && !(is_early && need == Need::Workload && plan::can_wait(info, call.object)) {
            return Ok(false);
        }
        let workload = match need {
            Need::Infrastructure => return Ok(true),
            Need::None => return Ok(false),
            Need::OwnState => {
                let names = write.user().extra.get("authentication.kubernetes.io/pod-name");
                &pod(names.and_then(|names| names.first()).map_or("", String::as_str))?
            }
            Need::Workload if info.subresource == "binding" => &pod(&info.name)?,
            Need::Workload => call.object,
        };
        if without_webhooks.contains(&named::identify(&server, &info.namespace, workload)?) {
            return Ok(!call.fails_open);
        }
        // No webhook can check its own first pod. One that fails open holds up no other webhook's pod either.
        let mut is_exempt = false;
        for service in neighbours.filter(|service| call.fails_open || *service == webhook) {
            is_exempt |= plan::selects(&server.get(&service_key(service))?.unwrap_or_default(), workload);
        }
        Ok(is_exempt != call.fails_open)
    }
}

#[async_trait::async_trait]
impl Admitter for Waiver {
    fn handles(&self, _: &str, _: &str, _: &str) -> bool {
        false
    }

    async fn validate(&self, _: &Write<'_>, _: &Value) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }

    fn inverts_failure_policy(&self, write: &Write<'_>, call: &FailedCall<'_>) -> bool {
        self.decide(write, call).unwrap_or(false)
    }
}

/// Adds the controller that ends the waivers, if the local replica has an import with some.
pub fn add_webhook_controller(manager: &mut Manager) {
    let deps = &manager.context().deps;
    if let Ok(Some(state)) = State::read(&deps.store.store)
        && state.progress.phase == Phase::Starting
    {
        manager.add_reconciler(Startup {
            server: ApiServer::of(&deps.api).loopback(),
            term: deps.term,
            slices: state
                .progress
                .webhooks
                .iter()
                .map(|service| slices_prefix(service))
                .collect(),
        });
    }
}

/// Returns the key prefix of the EndpointSlices in a Service's namespace.
fn slices_prefix(service: &str) -> String {
    let namespace = service.split('/').next().unwrap_or_default();
    storage_key::in_namespace(storage_key::ENDPOINT_SLICES, namespace)
}

struct Startup {
    server: Loopback,
    term: u64,
    slices: BTreeSet<String>,
}

impl Startup {
    fn is_ready(&self, service: &str) -> Result<bool, Status> {
        let is_serving = |endpoint: &Value| {
            ["ready", "serving"]
                .iter()
                .all(|name| endpoint["conditions"][name] != false)
        };
        for slice in self.server.list(&slices_prefix(service))? {
            let slice = slice?;
            let owner = slice["metadata"]["labels"]["kubernetes.io/service-name"].as_str();
            if owner == service.rsplit('/').next() && items(&slice["endpoints"]).iter().any(is_serving) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn advance(&self) -> Result<Requeue, Status> {
        let server = &self.server;
        let mut state = State::require(&server.storage().client().store)?;
        let elapsed_ms = server.now_unix_ms().saturating_sub(state.finished_unix_ms);
        let next_ms = if elapsed_ms < FAIL_OPEN_WAIT_MS {
            FAIL_OPEN_WAIT_MS
        } else {
            WAIVER_MS_MAX
        };
        let mut awaited = Vec::new();
        for service in services(server, elapsed_ms)? {
            if state.progress.webhooks.contains(&service) && !self.is_ready(&service)? {
                awaited.push(service);
            }
        }
        if awaited != state.progress.webhooks {
            set_awaited(&mut state, awaited);
            Transaction::new(server, &state, Some(self.term))
                .commit_with(&state)
                .await?;
            tracing::info!(remaining = %state.progress.webhooks.join(","), "ended the waiver of imported admission webhooks");
        }
        Ok(match state.progress.phase {
            Phase::Starting => Requeue::After(Duration::from_millis(next_ms.saturating_sub(elapsed_ms))),
            _ => Requeue::Done,
        })
    }
}

impl Reconciler for Startup {
    const NAME: &'static str = "import-webhooks";

    fn watch(self: Arc<Self>, on: &Watches) {
        let configurations = on.singleton().prefix(storage_key::ADMISSION_GROUP);
        self.slices
            .iter()
            .fold(configurations, |watched, slices| watched.prefix(slices));
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let what = "check the imported admission webhooks";
        self.advance()
            .await
            .map_err(|source| ControlError::Storage { what, source })
    }
}
