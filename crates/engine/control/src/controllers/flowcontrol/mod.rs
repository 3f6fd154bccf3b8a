//! API Priority and Fairness (APF) configuration controller: the `Dangling` condition of FlowSchemas, and the mandatory
//! and suggested FlowSchemas and PriorityLevelConfigurations.
//!
//! Upstream's config consumer writes the condition, and its config producer restores the objects once a minute.
//! [`plan`] computes the changes.

mod plan;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    Client, ControlDeps, ControlError, Key, Reconciler, Requeue, Watches, segment, times,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engenho_flowcontrol::dangling;
use revoada_core::env::Clock;
use serde_json::{Value, json};

const PREFIX: &str = storage_key::FLOW_CONTROL_GROUP;
const PATH: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
/// Minimum interval between two restorations of the default objects. As upstream, a user's edit stays visible for a
/// while.
const ENSURE_EVERY_MS: u64 = 60_000;

/// Maintains FlowSchemas and PriorityLevelConfigurations.
pub(crate) struct FlowControl {
    consumer: Client,
    producer: Client,
    clock: Arc<dyn Clock>,
    /// Time of the last restoration. The bootstrap controller creates the objects initially.
    ensured_ms: AtomicU64,
}

impl FlowControl {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        let client = |agent| Client::control(deps.api.clone(), deps.term, agent);
        Self {
            consumer: client("api-priority-and-fairness-config-consumer-v1"),
            producer: client("api-priority-and-fairness-config-producer-v1"),
            clock: deps.clock.clone(),
            ensured_ms: deps.clock.unix_ms().into(),
        }
    }

    async fn update_status(&self, schema: &Value, condition: Value) -> Result<(), ControlError> {
        let name = schema["metadata"]["name"].as_str().unwrap_or_default();
        let mut updated = schema.clone();
        plan::put_condition(&mut updated, condition);
        let path = format!("{PATH}/flowschemas/{}/status", segment(name));
        match self.consumer.replace(&path, &updated).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    async fn ensure(&self, change: &plan::Change) -> Result<(), ControlError> {
        let done = match change {
            plan::Change::Create { plural, object } => self.producer.create(&format!("{PATH}/{plural}"), object).await,
            plan::Change::Replace { plural, name, object } => {
                let path = format!("{PATH}/{plural}/{}", segment(name));
                self.producer.replace(&path, object).await
            }
        };
        match done {
            Ok(_) => Ok(()),
            // A concurrent write won. The next reconcile sees its result.
            Err(error) if error.is_conflict() || error.is_not_found() => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Reconciler for FlowControl {
    const NAME: &'static str = "priority-and-fairness-config";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(PREFIX);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let list = |plural: &str| self.consumer.listing(&format!("{PREFIX}{plural}/"), |_| true);
        let schemas = list(plan::SCHEMAS)?;
        let levels = list(plan::LEVELS)?;
        let now_ms = self.clock.unix_ms();
        let now = times::text(now_ms);
        let mut errors = schemas.errors;
        errors.extend(levels.errors);
        let mut of = errors.len();
        for schema in &schemas.objects {
            let wanted = &schema["spec"]["priorityLevelConfiguration"]["name"];
            let exists = levels.objects.iter().any(|level| level["metadata"]["name"] == *wanted)
                || levels.unreadable.iter().any(|level| *wanted == *level.name);
            if let Some(condition) = dangling(schema, exists, &now) {
                of += 1;
                errors.extend(self.update_status(schema, condition).await.err());
            }
        }
        let kubernetes = self.producer.features().version();
        let stored = json!({ plan::SCHEMAS: schemas.objects, plan::LEVELS: levels.objects });
        let changes = plan::ensure(kubernetes, &stored);
        let mut next = Requeue::OnChange;
        if !changes.is_empty() {
            let due_ms = self.ensured_ms.load(Ordering::Relaxed).saturating_add(ENSURE_EVERY_MS);
            if now_ms >= due_ms {
                self.ensured_ms.store(now_ms, Ordering::Relaxed);
                of += changes.len();
                for change in &changes {
                    errors.extend(self.ensure(change).await.err());
                }
            } else {
                next = Requeue::After(Duration::from_millis(due_ms - now_ms));
            }
        }
        match ControlError::partial("API Priority and Fairness objects", of, errors) {
            Some(error) => Err(error),
            None => Ok(next),
        }
    }
}
