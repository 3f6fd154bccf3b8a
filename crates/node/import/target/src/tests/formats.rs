//! The stored formats and the parsers.

use proptest::prelude::*;

use super::*;
use crate::id::Id;
use crate::marks::Mark;
use crate::state::{FORMAT, State};

#[test]
fn version_1_is_read_and_written_back() {
    let earlier = r#"{"version": 1, "swept": "/registry/core/pods/a/b", "isCompleted": true, "finishedUnixMs": 7, "progress": {
            "phase": "Starting", "source": "u", "server": "https://old", "pass": 2, "objects": 9, "webhooks": ["a/hook"],
            "removed": {"count": 1, "names": ["pods a/c"]}, "rejected": {"count": 0, "names": []},
            "orphans": {"count": 0, "names": []}}, "dependencies": {"0f": {"a/hook": 30000}}}"#;
    let read: State = FORMAT
        .decode(std::path::Path::new("earlier"), earlier.as_bytes())
        .unwrap();
    assert!(read.without_webhooks.is_empty());
    let named = r#""withoutWebhooks": ["0f"]"#;
    FORMAT.assert_fixture::<State>(&earlier.replace(r#""dependencies": {"0f": {"a/hook": 30000}}"#, named));
    let phases = r#"["Stopping", "Copying", "Copied", "Finishing", "Starting", "Finished"]"#;
    assert!(serde_json::from_str::<Vec<Phase>>(phases).unwrap().is_sorted());
    let mark = json!({"pass": 2, "digest": "0f", "isRejected": true, "isDependent": true, "node": "n1"});
    assert_eq!(json!(serde_json::from_value::<Mark>(mark.clone()).unwrap()), mark);
}

proptest! {
    #[test]
    fn key_splits_into_its_parts(group in "[^/]+", plural in "[^/]+", namespace in "[^/]{0,3}", name in "[^/]+") {
        let key = format!("/registry/{group}/{plural}/{namespace}/{name}").replace("//", "/");
        prop_assert_eq!(Id::of(&key), Id { group: &group, plural: &plural, namespace: &namespace, name: &name });
    }

    #[test]
    fn batch_splits_into_its_objects_unless_truncated(names in prop::collection::vec("(?s).{0,9}|\n", 1..5), cut in 2..20_usize) {
        let body: String = names.iter().map(|name| format!("{}\n", core("Secret", name))).collect();
        let body = bytes::Bytes::from(body);
        prop_assert_eq!(batch::split(&body).unwrap().len(), names.len());
        prop_assert!(batch::split(&body.slice(..body.len() - cut)).is_err());
    }
}
