//! One admission webhook in parsed form, shared by all requests.

use std::time::Duration;

use engenho_apimachinery::json::{items, text, texts};
use engenho_cel::{Environment, Type};
use serde_json::Value;

use crate::admission_config::policy::Expression;
use crate::outbound::webhook_client::WebhookClient;

/// Default of `timeoutSeconds`.
const TIMEOUT: Duration = Duration::from_secs(10);

/// One entry of a MutatingWebhookConfiguration or ValidatingWebhookConfiguration.
#[derive(Debug)]
pub(crate) struct Webhook {
    /// Unique ID among the mutating or the validating webhooks.
    pub uid: String,
    /// Name of the configuration object.
    pub configuration: String,
    /// Name of the webhook.
    pub name: String,
    /// Client for the webhook's `clientConfig`.
    pub client: WebhookClient,
    /// `rules`.
    pub rules: Vec<Value>,
    /// True for `matchPolicy: Equivalent`.
    pub equivalent: bool,
    /// `namespaceSelector`.
    pub namespace_selector: Value,
    /// `objectSelector`.
    pub object_selector: Value,
    /// `matchConditions`.
    pub conditions: Vec<Expression>,
    /// True for `failurePolicy: Ignore`.
    pub ignores_failure: bool,
    /// True if the webhook may have side effects in a dry run.
    pub side_effects: bool,
    /// `admissionReviewVersions`, in order of preference.
    pub review_versions: Vec<String>,
    /// Timeout of one call.
    pub timeout: Duration,
    /// True for `reinvocationPolicy: IfNeeded`.
    pub reinvoked: bool,
}

impl Webhook {
    /// Parses all webhooks of a configuration object.
    pub(crate) fn all(object: &Value) -> Vec<Self> {
        let configuration = text(&object["metadata"]["name"]);
        let mut all: Vec<Self> = Vec::new();
        for webhook in items(&object["webhooks"]) {
            let name = text(&webhook["name"]);
            let before = all.iter().filter(|have| have.name == name).count();
            all.push(Self::new(configuration, before, webhook));
        }
        all
    }

    fn new(configuration: &str, before: usize, webhook: &Value) -> Self {
        let name = text(&webhook["name"]);
        let environment = Environment::match_condition();
        let conditions = items(&webhook["matchConditions"]).iter();
        let seconds = webhook["timeoutSeconds"].as_u64();
        Self {
            uid: format!("{configuration}/{name}/{before}"),
            configuration: configuration.to_owned(),
            name: name.to_owned(),
            client: WebhookClient::new(&webhook["clientConfig"]),
            rules: items(&webhook["rules"]).to_vec(),
            equivalent: webhook["matchPolicy"] == "Equivalent",
            namespace_selector: webhook["namespaceSelector"].clone(),
            object_selector: webhook["objectSelector"].clone(),
            conditions: conditions
                .map(|one| Expression::new(text(&one["expression"]), &environment, &[Type::Bool]))
                .collect(),
            ignores_failure: webhook["failurePolicy"] == "Ignore",
            side_effects: !matches!(text(&webhook["sideEffects"]), "None" | "NoneOnDryRun"),
            review_versions: texts(&webhook["admissionReviewVersions"]).map(str::to_owned).collect(),
            timeout: seconds.map_or(TIMEOUT, |seconds| Duration::from_secs(seconds.clamp(1, 30))),
            reinvoked: webhook["reinvocationPolicy"] == "IfNeeded",
        }
    }

    /// Returns whether a rule may match the resource, for any operation.
    pub(crate) fn concerns(&self, group: &str, plural: &str) -> bool {
        self.rules.iter().any(|rule| {
            let grouped = texts(&rule["apiGroups"]).any(|item| item == "*" || item == group || self.equivalent);
            grouped
                && texts(&rule["resources"]).any(|item| {
                    let item = item.split('/').next().unwrap_or_default();
                    item == "*" || item == plural
                })
        })
    }
}
