//! Parsed FlowSchemas and PriorityLevelConfigurations.

use engenho_patch::meta::Metadata;
use serde::Deserialize;
use serde_json::{Value, json};

/// Name of the mandatory priority level and FlowSchema that have no limits.
pub const EXEMPT: &str = "exempt";
/// Name of the mandatory priority level and FlowSchema for requests that match nothing else.
pub const CATCH_ALL: &str = "catch-all";

/// Maximum hand size and maximum number of queues, as enforced by validation.
const HAND_MAX: u32 = 15;
const QUEUES_MAX: u32 = 10_000_000;

/// An object with a name and a UID.
pub trait NamedObject: Sized {
    /// Returns the name.
    fn name(&self) -> &str;
    /// Returns the UID, which is empty for a synthesized mandatory object.
    fn uid(&self) -> &str;
}

/// A FlowSchema.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct FlowSchema {
    metadata: Metadata,
    pub(crate) spec: FlowSchemaSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct FlowSchemaSpec {
    pub priority_level_configuration: Name,
    pub matching_precedence: i64,
    pub distinguisher_method: Option<Distinguisher>,
    pub rules: Vec<Rule>,
}

impl Default for FlowSchemaSpec {
    fn default() -> Self {
        Self {
            priority_level_configuration: Name::default(),
            matching_precedence: 1000,
            distinguisher_method: None,
            rules: Vec::new(),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Name {
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct Distinguisher {
    #[serde(rename = "type")]
    pub method: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Rule {
    pub subjects: Vec<Subject>,
    pub resource_rules: Vec<ResourceRule>,
    pub non_resource_rules: Vec<PathRule>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Subject {
    pub kind: String,
    pub user: Option<Name>,
    pub group: Option<Name>,
    pub service_account: Option<ServiceAccount>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceAccount {
    pub namespace: String,
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ResourceRule {
    pub verbs: Vec<String>,
    pub api_groups: Vec<String>,
    pub resources: Vec<String>,
    pub cluster_scope: bool,
    pub namespaces: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PathRule {
    pub verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    pub non_resource_urls: Vec<String>,
}

impl FlowSchema {
    /// Parses a v1 FlowSchema. Returns `None` if it is malformed.
    pub fn parse(object: &Value) -> Option<Self> {
        serde_json::from_value(object.clone()).ok()
    }

    /// Returns the name of the schema's priority level.
    pub fn level(&self) -> &str {
        &self.spec.priority_level_configuration.name
    }

    /// Returns the sort key for the order in which schemas are matched.
    pub(crate) fn rank(&self) -> (i64, &str) {
        (self.spec.matching_precedence, &self.metadata.name)
    }
}

impl NamedObject for FlowSchema {
    fn name(&self) -> &str {
        &self.metadata.name
    }

    fn uid(&self) -> &str {
        &self.metadata.uid
    }
}

/// The queuing configuration of a priority level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Queuing {
    /// Number of queues.
    pub queues: u32,
    /// Number of queues that one flow may use.
    pub hand_size: u32,
    /// Maximum number of waiting requests per queue.
    pub queue_length_limit: u32,
}

/// A priority level's handling of requests over its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discipline {
    /// There is no limit.
    Exempt,
    /// Requests over the limit are rejected.
    Reject,
    /// Requests over the limit are queued.
    Queue(Queuing),
}

/// A PriorityLevelConfiguration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PriorityLevel {
    metadata: Metadata,
    /// The level's `nominalConcurrencyShares`.
    pub shares: u32,
    /// Percentage of the level's nominal seats that other levels may borrow.
    pub lendable_percent: u32,
    /// Maximum seats that the level may borrow, as a percentage of its nominal seats. `None` is unlimited.
    pub borrowing_limit_percent: Option<u32>,
    /// The handling of requests over the limit.
    pub discipline: Discipline,
}

#[derive(Deserialize)]
struct RawLevel {
    #[serde(default)]
    metadata: Metadata,
    spec: RawSpec,
}

#[derive(Deserialize)]
struct RawSpec {
    #[serde(rename = "type")]
    kind: String,
    limited: Option<RawLimits>,
    exempt: Option<RawLimits>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawLimits {
    nominal_concurrency_shares: Option<u32>,
    lendable_percent: Option<u32>,
    borrowing_limit_percent: Option<u32>,
    limit_response: Option<RawResponse>,
}

#[derive(Deserialize)]
struct RawResponse {
    #[serde(rename = "type")]
    kind: String,
    queuing: Option<Queuing>,
}

impl PriorityLevel {
    /// Parses a v1 PriorityLevelConfiguration. Returns `None` if it is malformed or invalid.
    pub fn parse(object: &Value) -> Option<Self> {
        let RawLevel { metadata, spec } = serde_json::from_value(object.clone()).ok()?;
        // Only the level named `exempt` is exempt, so a level never changes between exempt and limited.
        if (spec.kind == "Exempt") != (metadata.name == EXEMPT) {
            return None;
        }
        let (limits, discipline) = match (spec.kind.as_str(), spec.limited, spec.exempt) {
            ("Exempt", None, Some(limits)) => (limits, Discipline::Exempt),
            ("Limited", Some(limits), None) => {
                let discipline = match limits.limit_response.as_ref().map(|r| (r.kind.as_str(), r.queuing)) {
                    Some(("Reject", None)) => Discipline::Reject,
                    Some(("Queue", Some(queuing))) if is_valid(&queuing) => Discipline::Queue(queuing),
                    _ => return None,
                };
                (limits, discipline)
            }
            _ => return None,
        };
        let default_shares = if discipline == Discipline::Exempt { 0 } else { 30 };
        Some(Self {
            metadata,
            shares: limits.nominal_concurrency_shares.unwrap_or(default_shares),
            lendable_percent: limits.lendable_percent.unwrap_or(0).min(100),
            borrowing_limit_percent: limits.borrowing_limit_percent,
            discipline,
        })
    }
}

fn is_valid(queuing: &Queuing) -> bool {
    (1..=QUEUES_MAX).contains(&queuing.queues)
        && (1..=HAND_MAX.min(queuing.queues)).contains(&queuing.hand_size)
        && queuing.queue_length_limit > 0
}

impl NamedObject for PriorityLevel {
    fn name(&self) -> &str {
        &self.metadata.name
    }

    fn uid(&self) -> &str {
        &self.metadata.uid
    }
}

/// Returns the spec of the mandatory priority level `name`, or `None` for other names.
pub fn mandatory_level(name: &str) -> Option<Value> {
    match name {
        EXEMPT => Some(json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}})),
        CATCH_ALL => Some(json!({
            "type": "Limited",
            "limited": {"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}},
        })),
        _ => None,
    }
}

/// Returns the spec of the mandatory FlowSchema `name`, or `None` for other names.
pub fn mandatory_schema(name: &str) -> Option<Value> {
    let resources = json!([{
        "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true, "namespaces": ["*"],
    }]);
    let paths = json!([{"verbs": ["*"], "nonResourceURLs": ["*"]}]);
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let spec = match name {
        EXEMPT => json!({
            "priorityLevelConfiguration": {"name": EXEMPT},
            "matchingPrecedence": 1,
            "rules": [{"subjects": [group("system:masters")], "resourceRules": resources, "nonResourceRules": paths}],
        }),
        CATCH_ALL => json!({
            "priorityLevelConfiguration": {"name": CATCH_ALL},
            "matchingPrecedence": 10_000,
            "distinguisherMethod": {"type": "ByUser"},
            "rules": [{
                "subjects": [group("system:unauthenticated"), group("system:authenticated")],
                "resourceRules": resources,
                "nonResourceRules": paths,
            }],
        }),
        _ => return None,
    };
    Some(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mandatory_objects_parse() {
        for name in [EXEMPT, CATCH_ALL] {
            let object = |spec: Option<Value>| json!({"metadata": {"name": name}, "spec": spec});
            let level = PriorityLevel::parse(&object(mandatory_level(name))).expect("a level");
            assert_eq!(level.discipline == Discipline::Exempt, name == EXEMPT);
            let schema = FlowSchema::parse(&object(mandatory_schema(name))).expect("a schema");
            assert_eq!((schema.name(), schema.level()), (name, name));
        }
    }

    #[test]
    fn invalid_priority_levels_do_not_parse() {
        let parse = |name: &str, spec: Value| PriorityLevel::parse(&json!({"metadata": {"name": name}, "spec": spec}));
        let queue =
            |q: Value| json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": q}}});
        assert!(parse("a", queue(json!({"queues": 8, "handSize": 2, "queueLengthLimit": 5}))).is_some());
        assert!(parse("a", queue(json!({"queues": 8, "handSize": 9, "queueLengthLimit": 5}))).is_none());
        assert!(parse("a", queue(json!({"queues": 0, "handSize": 0, "queueLengthLimit": 5}))).is_none());
        assert!(parse("a", queue(Value::Null)).is_none());
        assert!(
            parse(
                "exempt",
                queue(json!({"queues": 8, "handSize": 2, "queueLengthLimit": 5}))
            )
            .is_none()
        );
        assert!(parse("a", json!({"type": "Exempt", "exempt": {}})).is_none());
        assert!(parse("a", json!({"type": "Limited"})).is_none());
        assert!(PriorityLevel::parse(&json!(7)).is_none());
    }
}
