//! The leader's controller. Objects refer to each other within a namespace, so it reconciles one namespace at a time.

mod changes;
mod contracts;
mod owned;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engenho_apiserver::{ApiServer, object};
use engenho_controller_runtime::{
    Client, ControlError, ControllerContext, EventKind, EventRecorder, Key, Manager, Reconciler, Requeue, Watches,
    WorkQueue,
};
use engenho_gateway_config::Entries;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;

use self::changes::UsedNamespaces;
use self::contracts::{Pending, Publisher};
use self::owned::{InSync, Writer};
use self::store::Excess;
use crate::API_VERSION;
use crate::plan::otp::{Phase, State};
use crate::plan::spec::Caixa;
use crate::plan::{Network, NodeTraffic, not_ready, plan};

/// Interval of retries after a refusal, and of checks for overdue pods.
const RECHECK: Duration = Duration::from_secs(5);

/// Adds the controllers of one term. `publish` gets each version of the contracts' gateway configuration.
pub fn add(manager: &mut Manager, mut nodes: watch::Receiver<Vec<NodeTraffic>>, publish: Box<dyn Fn(&Entries) + Send>) {
    let (context, triggers) = (manager.context().clone(), Arc::new(Triggers::default()));
    manager.add_reconciler(Caixas {
        client: context.privileged_client(Caixas::NAME).client().clone(),
        recorder: context.privileged_recorder(Caixas::NAME),
        context: context.clone(),
        nodes: nodes.clone(),
        triggers: Arc::clone(&triggers),
        in_sync: Mutex::default(),
    });
    manager.add_reconciler(Publisher {
        context,
        nodes: nodes.clone(),
        pending: Arc::clone(&triggers.contracts),
        entries: Mutex::default(),
        publish: Mutex::new(publish),
    });
    manager.add_task("caixa node watch", |stop| async move {
        while let Some(Ok(())) = stop.run_until_cancelled(nodes.changed()).await {
            triggers.fire_all();
        }
    });
}

/// Wakes both controllers.
#[derive(Default)]
struct Triggers {
    used: UsedNamespaces,
    queue: OnceLock<Arc<WorkQueue>>,
    contracts: Arc<Pending>,
}

impl Triggers {
    fn fire(&self, namespace: &str) {
        self.contracts.add(namespace);
        if let Some(queue) = self.queue.get() {
            queue.add(Key::new("", namespace));
        }
    }

    fn fire_all(&self) {
        self.used.all().iter().for_each(|namespace| self.fire(namespace));
    }
}

struct Caixas {
    context: ControllerContext,
    client: Client,
    recorder: EventRecorder,
    nodes: watch::Receiver<Vec<NodeTraffic>>,
    triggers: Arc<Triggers>,
    in_sync: Mutex<BTreeMap<Key, InSync>>,
}

/// Returns the addresses from which a host reaches pods: its own, and the first two of its pod CIDRs, which no pod gets.
fn host_addresses(node: &Node) -> Vec<IpNet> {
    let ranges = node
        .spec
        .iter()
        .flat_map(|spec| spec.pod_cidrs.iter().flatten())
        .filter_map(|range| range.parse::<IpNet>().ok());
    let own = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten())
        .filter(|address| address.type_ == "InternalIP");
    let own = own.filter_map(|address| Some(IpNet::from(address.address.parse::<IpAddr>().ok()?)));
    ranges
        .filter_map(|range| IpNet::new(range.network(), range.max_prefix_len() - 1).ok())
        .chain(own)
        .collect()
}

fn path(caixa: &Caixa) -> String {
    format!(
        "/apis/{API_VERSION}/namespaces/{}/{}/{}",
        caixa.namespace(),
        caixa.kind.plural(),
        caixa.name()
    )
}

fn reference(caixa: &Caixa) -> ObjectReference {
    ObjectReference {
        api_version: Some(API_VERSION.to_owned()),
        kind: Some(format!("{:?}", caixa.kind)),
        namespace: Some(caixa.namespace().to_owned()),
        name: Some(caixa.name().to_owned()),
        uid: Some(caixa.uid().to_owned()),
        ..ObjectReference::default()
    }
}

impl Reconciler for Caixas {
    const NAME: &'static str = "caixa";

    fn watch(self: Arc<Self>, on: &Watches) {
        self.triggers.queue.get_or_init(|| Arc::clone(on.queue()));
        let triggers = Arc::clone(&self.triggers);
        on.cache().subscribe_raw(move |change, _| {
            triggers
                .used
                .note(change)
                .into_iter()
                .for_each(|namespace| triggers.fire(namespace))
        });
        let triggers = Arc::clone(&self.triggers);
        on.cache().subscribe::<Node>(move |change, _| {
            let mut addresses = change.states().map(|node| host_addresses(node));
            if addresses.next() != addresses.next() {
                triggers.fire_all();
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let server = ApiServer::of(&self.context.deps.api).loopback();
        let caixas = match store::caixas(&server, &key.name, None)? {
            Ok((caixas, _)) => caixas,
            Err(Excess { caixa, message }) => {
                let readiness = not_ready("LimitExceeded", &message);
                if self
                    .client
                    .report(&path(&caixa), &caixa.object, json!({}), &readiness)
                    .await?
                {
                    self.recorder
                        .record(reference(&caixa), EventKind::Warning, readiness.reason, &message);
                }
                return Ok(Requeue::OnChange);
            }
        };
        let namespace = store::namespace(&server, &key.name, caixas).await?;
        let hosts = self
            .context
            .cache
            .all::<Node>()
            .iter()
            .flat_map(|node| host_addresses(node))
            .collect();
        let network = Network {
            nodes: self.nodes.borrow().clone(),
            hosts: IpNet::aggregate(&hosts),
        };
        let mut in_sync = self.in_sync.lock().remove(key).unwrap_or_default();
        in_sync.retain(|object, _| namespace.objects.contains_key(object));
        let (mut writer, mut results) = (
            Writer {
                client: &self.client,
                namespace: &namespace,
                in_sync,
            },
            Vec::new(),
        );
        // Applications come last in the list, and their NetworkPolicies must exist before their members' pods.
        for caixa in namespace.caixas.iter().rev() {
            results.push(self.sync(caixa, &network, &mut writer).await);
            tokio::task::yield_now().await;
        }
        if !namespace.caixas.is_empty() {
            self.in_sync.lock().insert(key.clone(), writer.in_sync);
        }
        let needs_recheck = results.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&true);
        Ok(if needs_recheck {
            Requeue::After(RECHECK)
        } else {
            Requeue::OnChange
        })
    }
}

impl Caixas {
    /// Carries out one object's plan. Returns whether to check it again even if nothing changes.
    async fn sync(&self, caixa: &Caixa, network: &Network, writer: &mut Writer<'_>) -> Result<bool, ControlError> {
        let path = path(caixa);
        let mut plan = plan(caixa, writer.namespace, network, self.context.now_unix_ms());
        if let Some(state) = &plan.next_state {
            let patch =
                json!({"metadata": {"resourceVersion": object::resource_version(&caixa.object)}, "status": state});
            self.client.merge(&format!("{path}/status"), &patch).await?;
            self.record_restart(caixa, state);
            return Ok(false);
        }
        match writer.apply(caixa, &plan).await {
            Ok(true) if plan.readiness.is_ready => {
                plan.readiness = not_ready("Progressing", "its objects are being updated")
            }
            Ok(_) => {}
            Err(ControlError::Api { reason, message, .. }) if reason != "Conflict" => {
                plan.is_timed = true;
                plan.readiness = match &*reason {
                    "AlreadyExists" => not_ready(
                        "NameTaken",
                        format!("{message}, and does not belong to {caixa}; delete or rename one of them"),
                    ),
                    _ => not_ready("Refused", message),
                };
            }
            Err(error) => return Err(error),
        }
        self.client
            .report(&path, &caixa.object, plan.status, &plan.readiness)
            .await?;
        Ok(plan.is_timed)
    }

    fn record_restart(&self, supervisor: &Caixa, state: &State) {
        if state.restarts > supervisor.state.restarts {
            let reason = if state.phase == Phase::GaveUp {
                "GaveUp"
            } else {
                "Restarting"
            };
            self.recorder
                .record(reference(supervisor), EventKind::Warning, reason, &state.last_exit);
        }
    }
}
