//! Accessors for object metadata, and the choice among several default classes.

use engenho_apimachinery::json::text;
use serde_json::Value;

/// An annotation, if it is there.
pub(crate) fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"].get(key)?.as_str()
}

/// The name of an object.
pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Of the objects that pass for the default, the one made last; of several made then, the first by name.
pub(crate) fn newest(objects: Vec<Value>, is_default: impl Fn(&Value) -> bool) -> Option<Value> {
    let rank = |object: &Value| text(&object["metadata"]["creationTimestamp"]).to_owned();
    objects.into_iter().filter(is_default).min_by(|one, two| {
        let by_time = rank(two).cmp(&rank(one));
        by_time.then_with(|| name(one).cmp(name(two)))
    })
}
