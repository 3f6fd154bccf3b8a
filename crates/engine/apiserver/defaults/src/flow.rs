//! Defaults of FlowSchemas and PriorityLevelConfigurations (API Priority and Fairness).

use crate::fields::{Fields, object, object_or_insert, set_if_missing, set_if_zero};

/// Default `matchingPrecedence`.
const PRECEDENCE: i64 = 1000;
/// Default `nominalConcurrencyShares` of a limited priority level.
const SHARES: i64 = 30;
const QUEUING: [(&str, i64); 3] = [("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)];

/// Applies the defaults of a FlowSchema.
pub(crate) fn flow_schema(schema: &mut Fields) {
    if let Some(spec) = object_or_insert(schema, "spec") {
        set_if_zero(spec, "matchingPrecedence", PRECEDENCE);
    }
}

/// Applies the defaults of a PriorityLevelConfiguration.
pub(crate) fn priority_level(level: &mut Fields) {
    let Some(spec) = object(level, "spec") else {
        return;
    };
    for (field, shares) in [("limited", SHARES), ("exempt", 0)] {
        if let Some(settings) = object(spec, field) {
            set_if_missing(settings, "nominalConcurrencyShares", shares);
            set_if_missing(settings, "lendablePercent", 0);
        }
    }
    let queuing = object(spec, "limited")
        .and_then(|limited| object(limited, "limitResponse"))
        .and_then(|response| object(response, "queuing"));
    if let Some(queuing) = queuing {
        for (field, value) in QUEUING {
            set_if_zero(queuing, field, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::json;

    #[test]
    fn flow_schema_and_priority_level_defaults_are_applied() {
        let mut schema = json!({"spec": {"matchingPrecedence": 0}});
        V1_34.apply("flowcontrol.apiserver.k8s.io", "v1", "flowschemas", &mut schema);
        assert_eq!(schema["spec"]["matchingPrecedence"], 1000);

        let mut level = json!({"spec": {
            "limited": {"nominalConcurrencyShares": 0, "limitResponse": {"queuing": {"queues": 1}}}, "exempt": {},
        }});
        V1_34.apply(
            "flowcontrol.apiserver.k8s.io",
            "v1",
            "prioritylevelconfigurations",
            &mut level,
        );
        let queuing = json!({"queues": 1, "handSize": 8, "queueLengthLimit": 50});
        let limited =
            json!({"nominalConcurrencyShares": 0, "lendablePercent": 0, "limitResponse": {"queuing": queuing}});
        let exempt = json!({"nominalConcurrencyShares": 0, "lendablePercent": 0});
        assert_eq!(level["spec"], json!({"limited": limited, "exempt": exempt}));
    }
}
