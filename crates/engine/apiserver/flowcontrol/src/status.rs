//! The `Dangling` condition of FlowSchemas.

use serde_json::{Value, json};

/// Returns the `Dangling` condition to write, or `None` if the current one is correct. `exists` is true if the
/// referenced priority level exists, and `now` becomes the `lastTransitionTime`.
pub fn dangling(schema: &Value, exists: bool, now: &str) -> Option<Value> {
    let level = schema
        .pointer("/spec/priorityLevelConfiguration/name")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let found = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?}");
    let (status, reason, message) = if exists {
        ("False", "Found", format!("{found} and it exists"))
    } else {
        ("True", "NotFound", format!("{found} but there is no such object"))
    };
    let conditions = schema.pointer("/status/conditions").and_then(Value::as_array);
    let current = conditions.into_iter().flatten().find(|c| c["type"] == "Dangling");
    let is_current = current.is_some_and(|c| c["status"] == status && c["reason"] == reason && c["message"] == message);
    (!is_current).then(|| {
        json!({
            "type": "Dangling", "status": status, "lastTransitionTime": now, "reason": reason, "message": message,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_is_written_only_on_change() {
        let mut schema = json!({"spec": {"priorityLevelConfiguration": {"name": "l"}}});
        let result = dangling(&schema, false, "t1").expect("a condition");
        assert_eq!(
            (&result["status"], &result["reason"]),
            (&json!("True"), &json!("NotFound"))
        );
        schema["status"] = json!({"conditions": [result]});
        assert_eq!(dangling(&schema, false, "t2"), None);
        let result = dangling(&schema, true, "t2").expect("a condition");
        assert_eq!(
            result["message"],
            "This FlowSchema references the PriorityLevelConfiguration object named \"l\" and it exists"
        );
    }
}
