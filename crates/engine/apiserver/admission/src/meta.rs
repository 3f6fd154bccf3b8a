//! Accessors for object metadata, and the choice among several default classes.

use engenho_apimachinery::json::text;
use serde_json::Value;

/// Returns the value of an annotation.
pub(crate) fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"].get(key)?.as_str()
}

/// Returns the name of an object.
pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns the most recently created object for which `is_default` is true. The first name wins a tie.
pub(crate) fn newest(objects: Vec<Value>, is_default: impl Fn(&Value) -> bool) -> Option<Value> {
    let rank = |object: &Value| text(&object["metadata"]["creationTimestamp"]).to_owned();
    objects.into_iter().filter(is_default).min_by(|one, two| {
        let by_time = rank(two).cmp(&rank(one));
        by_time.then_with(|| name(one).cmp(name(two)))
    })
}
