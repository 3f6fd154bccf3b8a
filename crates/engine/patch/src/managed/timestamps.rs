//! Detection of no-op writes that change only the timestamps in managedFields.

use crate::meta;
use serde_json::Value;

/// Restores the managedFields timestamps of `old` if `new` differs in nothing else, so that a no-op write is not
/// stored. A different `resourceVersion` counts as a difference.
pub fn ignore_timestamps(old: &Value, new: &mut Value) {
    let (Some(before), Some(after)) = (meta::managed_fields(old), meta::managed_fields(new)) else {
        return;
    };
    if old.get("status") != new.get("status") || before == after {
        return;
    }
    let same_entries = !after.is_empty()
        && before.len() == after.len()
        && before.iter().zip(after).all(|(before, after)| {
            before == after || (before.is_object() && after.is_object() && without_time(before).eq(without_time(after)))
        });
    if !same_entries {
        return;
    }
    let before = before.clone();
    let Some(after) = meta::remove(new, "managedFields") else {
        return;
    };
    let entries = if meta::unmanaged(old) == *new {
        Value::Array(before)
    } else {
        after
    };
    if let Some(metadata) = meta::metadata_mut(new) {
        metadata.insert("managedFields".to_owned(), entries);
    }
}

fn without_time(entry: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let fields = entry.as_object().into_iter().flatten();
    fields.filter(|(name, _)| *name != "time")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn timestamps_are_restored_only_for_no_op_writes() {
        let object = |time: &str, data: &str| json!({"metadata": {"managedFields": [{"manager": "m", "time": time, "fieldsV1": {}}]}, "data": data});
        let old = object("2025-01-01T00:00:00Z", "a");
        let mut same = object("2025-01-02T00:00:00Z", "a");
        ignore_timestamps(&old, &mut same);
        assert_eq!(same, old);
        let mut other = object("2025-01-02T00:00:00Z", "b");
        let expected = other.clone();
        ignore_timestamps(&old, &mut other);
        assert_eq!(other, expected);
    }
}
