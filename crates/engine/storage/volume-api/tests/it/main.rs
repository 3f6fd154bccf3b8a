//! The stored form of a Volume. Later releases must read `v1alpha1.json`, so only add to it.

mod class;
mod copies;
mod deleted;
mod local_path;
mod persistent_volume;
mod snapshot;

use engenho_volume_api::Volume;
use serde_json::Value;

fn assert_kept(stored: &Value, written: &Value, path: &str) {
    match stored.as_object() {
        Some(fields) => {
            for (name, value) in fields {
                assert_kept(value, &written[name], &format!("{path}.{name}"));
            }
        }
        None => assert_eq!(stored, written, "{path}"),
    }
}

/// Fields have defaults, so a renamed one would be reset without an error.
#[test]
fn stored_volume_loses_no_field() {
    let stored: Value = serde_json::from_str(include_str!("v1alpha1.json")).unwrap();
    let volume: Volume = serde_json::from_value(stored.clone()).unwrap();
    assert_kept(&stored, &serde_json::to_value(volume).unwrap(), "");
}
