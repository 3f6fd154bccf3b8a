//! Immutable fields that an import had to change, such as the path of a volume that it copied.
//!
//! The user's files still have the original values, which the import records in an annotation. A write that repeats one
//! leaves the field as it is stored, with a warning. Any other value fails validation as usual.

use engenho_apimachinery::json::{at, ensure_object, fields, items, same};
use serde_json::Value;

use crate::context::Context;

/// Its value is a JSON map from a field's dotted path to the list of its earlier values.
const ANNOTATION: &str = "engenho.io/import-originals";

/// Returns the fields that the annotation can name. All are immutable, so it never hides a valid change.
fn immutable_fields(context: &Context) -> &'static [&'static str] {
    match (&*context.resource.group, &*context.resource.plural) {
        _ if !context.info.subresource.is_empty() => &[],
        ("", "persistentvolumes") => &[
            "spec.hostPath.path",
            "spec.hostPath.type",
            "spec.local.path",
            "spec.nodeAffinity",
        ],
        ("", "pods") => &["spec.nodeName"],
        _ => &[],
    }
}

fn originals(context: &Context, live: Option<&Value>) -> Option<Value> {
    let live = live.filter(|_| !immutable_fields(context).is_empty())?;
    serde_json::from_str(live["metadata"]["annotations"][ANNOTATION].as_str()?).ok()
}

/// Replaces the original values in `sent` with the stored ones. Returns whether there were any.
fn replace(context: &Context, originals: &Value, live: &Value, sent: &mut Value, is_whole: bool) -> bool {
    let mut is_changed = false;
    for field in immutable_fields(context) {
        let (stored, value) = (at(live, field), at(sent, field));
        let is_original = items(&originals[*field]).iter().any(|original| same(original, value));
        if !is_original || same(stored, value) || (value.is_null() && !is_whole) {
            continue;
        }
        let (parent, name) = field.rsplit_once('.').unwrap_or_default();
        let parent = parent
            .split('.')
            .try_fold(&mut *sent, |value, part| value.get_mut(part));
        let Some(Value::Object(parent)) = parent else { continue };
        if stored.is_null() {
            parent.remove(name);
        } else {
            parent.insert(name.to_owned(), stored.clone());
        }
        context.warn(format!(
            "{field} is immutable, and stays {stored} as `engenho import` set it: update your manifest to match"
        ));
        is_changed = true;
    }
    is_changed
}

/// Returns the configuration of a server-side apply with the stored values, so that it conflicts with no manager.
/// `None` if it needs no change.
pub(crate) fn in_config(context: &Context, live: Option<&Value>, config: &Value) -> Option<Value> {
    let (originals, mut config) = (originals(context, live)?, config.clone());
    replace(context, &originals, live?, &mut config, false).then_some(config)
}

/// Gives the defaulted result of an update the stored values.
pub(crate) fn in_object(context: &Context, live: Option<&Value>, object: &mut Value) {
    let (Some(originals), Some(live)) = (originals(context, live), live) else {
        return;
    };
    if !replace(context, &originals, live, object, true) || !object["metadata"]["annotations"][ANNOTATION].is_null() {
        return;
    }
    // A replacement from a file lacks the annotations that belong to those values.
    let annotations = object.get_mut("metadata");
    if let Some(Value::Object(sent)) = annotations.and_then(|metadata| ensure_object(metadata, "annotations")) {
        for (key, value) in fields(&live["metadata"]["annotations"]) {
            if key.starts_with("engenho.io/") {
                sent.entry(key.as_str()).or_insert_with(|| value.clone());
            }
        }
    }
}
