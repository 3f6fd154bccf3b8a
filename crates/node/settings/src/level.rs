//! The stored values that need format level 7, because release 0.4.0 ignores them or drops their whole file.

use engenho_apimachinery::json::{items, text};

use super::keys::BACKUP;
use super::record::{Edits, Record, Value};

const KEYS: [&str; 4] = [
    BACKUP,
    "event-ttl",
    "service-node-port-range",
    "terminated-pod-gc-threshold",
];

/// Names the part of a setting that needs the level, if there is one.
pub(crate) fn newer_part(key: &str, value: &Value) -> Option<String> {
    // The setting's own reader refuses a malformed file.
    let parse = || {
        let text = foundation::text::decode_lossy(value.file.as_ref()?.text.as_bytes());
        engenho_yaml::config::value_with_strings(&text, &[]).ok()
    };
    match key {
        "admission-control-config-file" => {
            let file = parse()?;
            let mut names = items(&file["plugins"]).iter().map(|plugin| text(&plugin["name"]));
            let name = names.find(|name| *name != "PodSecurity")?;
            Some(format!("the admission plugin {name:.64}"))
        }
        "scheduler-config" => {
            let file = parse()?;
            let profiles = items(&file["profiles"]).iter();
            let mut uses = profiles.flat_map(|profile| {
                let shaped = items(&profile["pluginConfig"]).iter();
                let shaped = shaped.filter(|plugin| !plugin["args"]["shape"].is_null());
                let scoring = ["preScore", "score"].map(|point| items(&profile["plugins"][point]["enabled"]));
                shaped.chain(scoring.into_iter().flatten())
            });
            let is_used = uses.any(|plugin| plugin["name"] == "VolumeBinding");
            is_used.then(|| "scoring by the scheduler's plugin VolumeBinding".to_owned())
        }
        _ => KEYS.contains(&key).then(|| key.to_owned()),
    }
}

/// Returns the reason that the record cannot take `edits` yet, if there is one.
pub(crate) fn obstacle(edits: &Edits, record: &Record) -> Option<String> {
    if record.complete {
        return None;
    }
    let part = edits.iter().find_map(|(key, value)| newer_part(key, value.as_ref()?))?;
    Some(format!(
        "{part} needs format level 7: run `engenho upgrade finalize` first"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::Document;

    #[test]
    fn value_that_0_4_0_cannot_read_waits_for_level_7() {
        const ADMISSION: &str = "admission-control-config-file";
        const SCHEDULER: &str = "scheduler-config";
        let complete = Record {
            complete: true,
            ..Record::default()
        };
        for (key, text, waits) in [
            (BACKUP, "", true),
            ("event-ttl", "", true),
            ("service-node-port-range", "", true),
            ("terminated-pod-gc-threshold", "", true),
            ("store-quota", "", false),
            (ADMISSION, "plugins: [{name: PodSecurity}]", false),
            (ADMISSION, "kind: PodSecurityConfiguration", false),
            (
                ADMISSION,
                "plugins: [{name: PodSecurity}, {name: ValidatingAdmissionPolicy}]",
                true,
            ),
            (
                SCHEDULER,
                "profiles: [{pluginConfig: [{name: VolumeBinding, args: {}}]}]",
                false,
            ),
            (
                SCHEDULER,
                "profiles: [{pluginConfig: [{name: VolumeBinding, args: {shape: []}}]}]",
                true,
            ),
            (
                SCHEDULER,
                "profiles: [{plugins: {score: {enabled: [{name: VolumeBinding}]}}}]",
                true,
            ),
        ] {
            let file = Document {
                text: text.to_owned(),
                includes: Vec::new(),
            };
            let value = Value {
                file: Some(file),
                ..Value::default()
            };
            let set = Edits::from([(key.to_owned(), Some(value))]);
            let names_remedy = obstacle(&set, &Record::default()).map(|it| it.contains("engenho upgrade finalize"));
            assert_eq!(names_remedy, waits.then_some(true), "{key} {text}");
            assert_eq!(obstacle(&set, &complete), None);
            assert_eq!(
                obstacle(&Edits::from([(key.to_owned(), None)]), &Record::default()),
                None
            );
        }
    }
}
