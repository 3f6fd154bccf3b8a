//! The distinction between meaningful changes and churn: status, Leases, and what controllers derive.

use engenho_apimachinery::json_cursor::{Cursor, locate};
use engenho_apimachinery::storage_key::{self, Segments};

/// Groups below the root whose keys are not API objects.
const INTERNAL_GROUPS: [&str; 4] = ["ranges", "etcd.engenho.io", "import.engenho.io", "restore.engenho.io"];
/// Resources that only controllers write, as group and plural.
const IGNORED: [(&str, &str); 3] = [
    ("coordination.k8s.io", "leases"),
    ("networking.k8s.io", "ipaddresses"),
    ("tameshi.engenho.io", "receipts"),
];
/// The labels of the Endpoints and EndpointSlices that controllers derive.
const MANAGED_BY: [(&str, &str); 3] = [
    ("endpoints.kubernetes.io/managed-by", "\"endpoint-controller\""),
    (
        "endpointslice.kubernetes.io/managed-by",
        "\"endpointslice-controller.k8s.io\"",
    ),
    (
        "endpointslice.kubernetes.io/managed-by",
        "\"endpointslicemirroring-controller.k8s.io\"",
    ),
];
/// Annotations that hold a status.
const STATUS_ANNOTATIONS: [&str; 10] = [
    "control-plane.alpha.kubernetes.io/leader",
    "engenho.io/backup-duties",
    "engenho.io/backup-request",
    "engenho.io/backup-round",
    "engenho.io/backup-status",
    "engenho.io/backup-summary",
    "engenho.io/backup-task",
    "engenho.io/backup-turn",
    "engenho.io/volume-backup-state",
    "engenho.io/volume-backups",
];

/// Returns the segments of a key whose changes the history may keep.
pub(crate) fn kept_key(key: &[u8]) -> Option<Segments<'_>> {
    let segments = storage_key::parse(str::from_utf8(key).ok()?)?;
    let is_ignored = INTERNAL_GROUPS.contains(&segments.group) || IGNORED.contains(&(segments.group, segments.plural));
    (!is_ignored).then_some(segments)
}

/// Returns whether a key is that of an Event.
pub(crate) fn is_event(key: &Segments<'_>) -> bool {
    matches!((key.group, key.plural), ("core" | "events.k8s.io", "events"))
}

/// Returns whether a key is that of a Secret.
pub(crate) fn is_secret(key: &Segments<'_>) -> bool {
    (key.group, key.plural) == ("core", "secrets")
}

/// Returns the namespace that an object belongs to. A Namespace belongs to itself.
pub(crate) fn namespace<'a>(key: &Segments<'a>) -> &'a str {
    match (key.group, key.plural) {
        ("core", "namespaces") => key.name,
        _ => key.namespace.unwrap_or_default(),
    }
}

/// Returns whether a controller derives this object from others.
pub(crate) fn is_derived(key: &Segments<'_>, json: &[u8]) -> bool {
    let has = |(label, manager): &(&str, &str)| {
        locate(json, &["metadata", "labels", label]).is_some_and(|value| json[value] == *manager.as_bytes())
    };
    matches!(
        (key.group, key.plural),
        ("core", "endpoints") | ("discovery.k8s.io", "endpointslices")
    ) && MANAGED_BY.iter().any(has)
}

/// Returns whether an annotation holds a status.
pub(crate) fn is_status_annotation(name: &[u8]) -> bool {
    STATUS_ANNOTATIONS.iter().any(|known| known.as_bytes() == name)
}

/// Returns whether two versions of an object differ only in their status. False if either cannot be read.
pub(crate) fn is_status_update(before: &[u8], after: &[u8]) -> bool {
    essence(before).is_some_and(|before| Some(before) == essence(after))
}

/// Returns whether a custom resource only moved to another storage version. Its generation counts every other change
/// outside the metadata and the status.
pub(crate) fn is_conversion(before: &[u8], after: &[u8]) -> bool {
    fn version(json: &[u8]) -> Option<&[u8]> {
        locate(json, &["apiVersion"]).map(|at| &json[at])
    }
    fn metadata(json: &[u8]) -> Option<Vec<Field<'_>>> {
        let mut fields = essence(json)?;
        fields.retain(|(depth, ..)| *depth > 0);
        let has_generation = fields
            .iter()
            .any(|(depth, name, _)| *depth == 1 && *name == b"generation");
        has_generation.then_some(fields)
    }
    version(before) != version(after) && metadata(before).is_some_and(|before| Some(before) == metadata(after))
}

/// A field's depth, name and JSON.
type Field<'a> = (u8, &'a [u8], &'a [u8]);

/// Returns the fields of an object other than its status, without decoding them.
fn essence(json: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::with_capacity(16);
    collect(&mut Cursor::new(json), 0, &mut fields)?;
    Some(fields)
}

/// Depth 0 is the object, 1 its `metadata`, and 2 its annotations.
fn collect<'a>(cursor: &mut Cursor<'a>, depth: u8, fields: &mut Vec<Field<'a>>) -> Option<()> {
    cursor.eat(b'{').then_some(())?;
    while cursor.has_more(b'}') {
        match (depth, cursor.name()?) {
            (0, b"metadata") | (1, b"annotations") => collect(cursor, depth + 1, fields)?,
            (0, b"status") | (1, b"resourceVersion" | b"managedFields") => _ = cursor.value()?,
            (2, name) if is_status_annotation(name) => _ = cursor.value()?,
            (_, name) => {
                let value = cursor.value()?;
                fields.push((depth, name, &cursor.json[value]));
            }
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_status_fields_are_churn() {
        let before = br#"{"metadata":{"name":"a","resourceVersion":"1"},"spec":{"status":1}}"#;
        let is_churn = |after: &str| is_status_update(before, after.as_bytes());
        assert!(is_churn(
            r#"{"metadata":{"name":"a","resourceVersion":"2","annotations":{"engenho.io/backup-status":"x"},
            "managedFields":[{}]},"spec":{"status":1},"status":{"a":1}}"#
        ));
        for changed in [
            r#"{"metadata":{"name":"a"},"spec":{"status":2}}"#,
            r#"{"metadata":{"name":"a","annotations":{"status":"x"}},"spec":{"status":1}}"#,
            r#"{"metadata":{"name":"a","deletionTimestamp":"x"},"spec":{"status":1}}"#,
            r#"{"metadata":{"name":"a"},"spec":{"status":1}"#,
        ] {
            assert!(!is_churn(changed), "{changed}");
        }
    }

    #[test]
    fn only_a_new_storage_version_of_the_same_generation_is_a_conversion() {
        let object = |version: &str, metadata: &str| {
            format!(r#"{{"apiVersion":"a.b/{version}","metadata":{{{metadata}}},"{version}":1}}"#)
        };
        for (before, version, after, expected) in [
            (
                r#""generation":1"#,
                "v2",
                r#""generation":1,"resourceVersion":"9""#,
                true,
            ),
            (r#""generation":1"#, "v2", r#""generation":2"#, false),
            (r#""generation":1"#, "v2", r#""generation":1,"labels":{"a":"b"}"#, false),
            (r#""generation":1"#, "v1", r#""generation":1"#, false),
            ("", "v2", "", false),
        ] {
            let found = is_conversion(object("v1", before).as_bytes(), object(version, after).as_bytes());
            assert_eq!(found, expected, "{version} {after}");
        }
    }

    #[test]
    fn endpoints_of_users_are_not_derived() {
        let key = storage_key::namespaced(storage_key::ENDPOINTS, "a", "b");
        let key = kept_key(key.as_bytes()).unwrap();
        let labelled = |by| format!(r#"{{"metadata":{{"labels":{{"endpoints.kubernetes.io/managed-by":"{by}"}}}}}}"#);
        assert!(is_derived(&key, labelled("endpoint-controller").as_bytes()));
        assert!(!is_derived(&key, labelled("me").as_bytes()));
        assert!(!is_derived(&key, br#"{"metadata":{}}"#));
    }

    #[test]
    fn leases_and_internal_keys_are_not_kept() {
        for prefix in [
            storage_key::LEASES,
            storage_key::NODE_PORTS,
            storage_key::IMPORT_MARKS,
            "/app/",
        ] {
            assert!(kept_key(format!("{prefix}a/b").as_bytes()).is_none(), "{prefix}");
        }
    }

    proptest! {
        #[test]
        fn malformed_json_is_never_churn_of_an_object(rest in r#"[\[\]{}"\\,:a]{0,30}"#) {
            let json = format!(r#"{{"metadata":{{"annotations":{rest}"#);
            let other = br#"{"kind":"A"}"#;
            prop_assert!(!is_status_update(json.as_bytes(), other));
        }
    }
}
