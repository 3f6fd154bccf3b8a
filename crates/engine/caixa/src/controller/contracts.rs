//! The controller that publishes the gateway configuration of all contracts. It writes nothing to the store, so a slow
//! webhook cannot delay it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, Watches};
use engenho_gateway_config::Entries;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::store;
use crate::plan::spec::Kind;
use crate::plan::{NodeTraffic, routes};

/// The namespaces that have changed since they were last published.
#[derive(Default)]
pub(crate) struct Pending {
    namespaces: Mutex<BTreeSet<String>>,
    signal: watch::Sender<u64>,
}

impl Pending {
    pub(crate) fn add(&self, namespace: &str) {
        self.namespaces.lock().insert(namespace.to_owned());
        self.signal.send_modify(|count| *count += 1);
    }
}

pub(crate) struct Publisher {
    pub context: ControllerContext,
    pub nodes: watch::Receiver<Vec<NodeTraffic>>,
    pub pending: Arc<Pending>,
    pub entries: Mutex<BTreeMap<String, Entries>>,
    pub publish: Mutex<Box<dyn Fn(&Entries) + Send>>,
}

impl Reconciler for Publisher {
    const NAME: &'static str = "caixa-contracts";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().signal(self.pending.signal.subscribe());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        // The first result must have every namespace, because members drop the entries that it lacks.
        self.context.cache.wait_for_sync().await?;
        let (changed, mut result) = (
            std::mem::take(&mut *self.pending.namespaces.lock()),
            Ok(Requeue::OnChange),
        );
        for name in changed {
            let server = ApiServer::of(&self.context.deps.api).loopback();
            let read = async {
                // A namespace beyond its limits has no entries, which closes its contracts.
                let caixas = store::caixas(&server, &name, None)?.ok().map(|(caixas, _)| caixas);
                let caixas = caixas.filter(|caixas| caixas.iter().any(|caixa| caixa.kind == Kind::Aplicacao));
                store::namespace(&server, &name, caixas.unwrap_or_default()).await
            };
            match read.await {
                Ok(namespace) => {
                    let mut entries = Entries::new();
                    for application in namespace.caixas.iter().filter(|caixa| caixa.kind == Kind::Aplicacao) {
                        routes::add(&mut entries, application, &namespace, &self.nodes.borrow());
                    }
                    self.entries.lock().insert(name, entries);
                }
                Err(error) => {
                    self.pending.add(&name);
                    result = Err(error.into());
                }
            }
        }
        let mut all = self.entries.lock();
        all.retain(|_, entries| !entries.is_empty());
        (self.publish.lock())(&all.values().flat_map(Entries::clone).collect());
        result
    }
}
