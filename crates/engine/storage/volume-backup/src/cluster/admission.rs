//! Admission of the kinds of `backup.engenho.io`.

use std::path::{Component, Path};

use async_trait::async_trait;
use engenho_apimachinery::json::text;
use engenho_apimachinery::json_selector;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Attributes, Status};
use serde_json::Value;

use super::GROUP;
use super::objects::{BACKUPS, REPOSITORIES, RESTORES, SCHEDULES, interval_ms};
use crate::claim::is_subdomain;

/// An invalid field, and what it must be.
type Invalid = (&'static str, &'static str);

const INTERVAL: &str = "must be a duration from 1m to a year, such as 24h";
const SELECTOR: &str = "must be a valid label selector";

/// The admission plugin.
pub(super) struct Admission;

#[async_trait]
impl Admitter for Admission {
    fn handles(&self, group: &str, _: &str, _: &str) -> bool {
        group == GROUP
    }

    fn uses_managed_fields(&self) -> bool {
        false
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        let plural = &*write.resource().plural;
        let spec = &object["spec"];
        let old = write.old.map(|old| &old["spec"]);
        // Members carry out the task in a status, so a role with all verbs in one namespace must not write one.
        let changes_status = write.old.is_some_and(|old| old["status"] != object["status"]);
        if changes_status && !write.server().is_administrator(write.user()).await {
            return Err(write.forbidden(object, "only engenho writes this status"));
        }
        if old != Some(spec) {
            check(plural, spec, old).map_err(|(field, detail)| write.invalid(object, field, detail))?;
            if plural == REPOSITORIES {
                authorize_repository(write, object).await?;
            } else if plural == RESTORES {
                if !spec["sourceNamespace"].is_null() && !write.server().is_administrator(write.user()).await {
                    return Err(write.forbidden(object, "only a cluster administrator may use spec.sourceNamespace"));
                }
                authorize_replacement(write, object).await?;
                engenho_apiserver::tenants::check_claim(write, object, text(&spec["claimName"])).await?;
            }
        }
        Ok(TxnExtras::default())
    }

    async fn validate_deletion(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        let has_data = ["Completed", "Damaged"].contains(&text(&object["status"]["phase"]));
        if &*write.resource().plural == BACKUPS && has_data {
            write.warn("the backup stays in its repository; setting spec.forget deletes both".to_owned());
        }
        Ok(TxnExtras::default())
    }
}

/// Members use a repository's Secret and write to its location, so its author must have those rights.
async fn authorize_repository(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    let spec = &object["spec"];
    if text(&spec["location"]).starts_with('/') && !write.server().is_administrator(write.user()).await {
        return Err(write.forbidden(object, "only a cluster administrator may use a directory of the hosts"));
    }
    let attributes = Attributes {
        resource_request: true,
        verb: "get".to_owned(),
        version: "v1".to_owned(),
        resource: "secrets".to_owned(),
        namespace: text(&spec["secretRef"]["namespace"]).to_owned(),
        name: text(&spec["secretRef"]["name"]).to_owned(),
        ..Attributes::default()
    };
    if !write.user_may(attributes).await {
        return Err(write.forbidden(object, "this repository requires the right to get its Secret"));
    }
    Ok(())
}

/// The leader deletes and creates a replaced claim and its pods, so the Restore's author must have those rights.
async fn authorize_replacement(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    if object["spec"]["replaces"].is_null() {
        return Ok(());
    }
    for resource in ["persistentvolumeclaims", "pods"] {
        for verb in ["create", "delete"] {
            let attributes = Attributes {
                resource_request: true,
                verb: verb.to_owned(),
                version: "v1".to_owned(),
                resource: resource.to_owned(),
                namespace: text(&object["metadata"]["namespace"]).to_owned(),
                ..Attributes::default()
            };
            if !write.user_may(attributes).await {
                return Err(write.forbidden(
                    object,
                    &format!("spec.replaces requires the right to {verb} {resource}"),
                ));
            }
        }
    }
    Ok(())
}

fn require(is_valid: bool, field: &'static str, detail: &'static str) -> Result<(), Invalid> {
    if is_valid { Ok(()) } else { Err((field, detail)) }
}

/// Checks what the schema cannot express.
fn check(plural: &str, spec: &Value, old: Option<&Value>) -> Result<(), Invalid> {
    let keeps = |fields: &[&str]| old.is_none_or(|old| fields.iter().all(|field| old[field] == spec[field]));
    // A task with an invalid name could not be read again.
    for (key, field) in [
        ("claimName", "spec.claimName"),
        ("sourceClaimName", "spec.sourceClaimName"),
    ] {
        require(
            spec[key].as_str().is_none_or(is_subdomain),
            field,
            "must be the name of a claim",
        )?;
    }
    match plural {
        REPOSITORIES => {
            let location = text(&spec["location"]);
            let detail = "must be s3://BUCKET/FOLDER, or an absolute path without `..`";
            require(is_location(location), "spec.location", detail)?;
            let has_server = spec["s3"].is_object();
            require(
                !has_server || location.starts_with("s3://"),
                "spec.s3",
                "needs an s3:// location",
            )?;
            let bundle = spec["s3"]["caBundle"].as_str();
            require(
                bundle.is_none_or(|pem| pem.is_empty() || pem.contains("-----BEGIN CERTIFICATE-----")),
                "spec.s3.caBundle",
                "must be certificates in PEM, not encoded in base64 again",
            )?;
            let detail = "location and id are immutable; create another BackupRepository";
            require(keeps(&["location", "id"]), "spec", detail)?;
            let interval = interval_ms(text(&spec["checkInterval"]));
            require(interval.is_some(), "spec.checkInterval", INTERVAL)?;
            let selector = &spec["namespaceSelector"];
            require(json_selector::is_valid(selector), "spec.namespaceSelector", SELECTOR)
        }
        SCHEDULES => {
            require(
                interval_ms(text(&spec["interval"])).is_some(),
                "spec.interval",
                INTERVAL,
            )?;
            require(json_selector::is_valid(&spec["selector"]), "spec.selector", SELECTOR)
        }
        BACKUPS => {
            let detail = "is immutable, except for forget and allowLast; create another Backup";
            require(keeps(&["repositoryName", "claimName", "scheduleName"]), "spec", detail)
        }
        RESTORES => {
            let fields = [
                "claimName",
                "backupName",
                "repositoryName",
                "sourceNamespace",
                "sourceClaimName",
                "snapshotId",
                "keptVolume",
                "replaces",
            ];
            require(
                keeps(&fields),
                "spec",
                "is immutable; delete the Restore and create it again",
            )?;
            let has = |field: &str| !spec[field].is_null();
            let origins = ["backupName", "repositoryName", "keptVolume"]
                .into_iter()
                .filter(|it| has(it))
                .count();
            let detail = "must have either backupName, repositoryName or keptVolume, or else snapshotId";
            require(origins == 1 || origins == 0 && has("snapshotId"), "spec", detail)?;
            let is_narrowed = has("sourceClaimName") || has("snapshotId");
            let detail = "cannot be combined with sourceClaimName or snapshotId";
            require(!(has("keptVolume") && is_narrowed), "spec.keptVolume", detail)?;
            require(!(has("backupName") && is_narrowed), "spec.backupName", detail)?;
            let detail = "cannot be combined with backupName";
            require(
                !(has("backupName") && has("sourceNamespace")),
                "spec.sourceNamespace",
                detail,
            )?;
            require(
                has("replaces") || !has("pauseBefore"),
                "spec.pauseBefore",
                "needs replaces",
            )
        }
        _ => Ok(()),
    }
}

fn is_location(text: &str) -> bool {
    if text.contains(char::is_control) {
        return false;
    }
    let Some(rest) = text.strip_prefix("s3://") else {
        let path = Path::new(text);
        return path.is_absolute()
            && path.parent().is_some()
            && path.components().all(|part| part != Component::ParentDir);
    };
    let bucket = rest.split('/').next().unwrap_or_default();
    !bucket.is_empty()
        && bucket
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_specs_name_their_field() {
        let at = |location: &str| json!({"location": location, "checkInterval": "24h"});
        let trusting = |pem: &str| json!({"location": "s3://b", "checkInterval": "24h", "s3": {"caBundle": pem}});
        let selector = json!({"matchExpressions": [{"key": "a", "operator": "Is"}]});
        for (plural, spec, old, expected) in [
            (REPOSITORIES, at("s3://b/f"), None, None),
            (REPOSITORIES, at("/mnt/b"), None, None),
            (REPOSITORIES, trusting("-----BEGIN CERTIFICATE-----\n"), None, None),
            (REPOSITORIES, trusting("LS0tLS1CRUdJTi"), None, Some("spec.s3.caBundle")),
            (REPOSITORIES, at("/"), None, Some("spec.location")),
            (REPOSITORIES, at("/mnt/../etc"), None, Some("spec.location")),
            (REPOSITORIES, at("sftp:host:/b"), None, Some("spec.location")),
            (REPOSITORIES, at("/b"), Some(at("/a")), Some("spec")),
            (SCHEDULES, json!({"interval": "1m"}), None, None),
            (SCHEDULES, json!({"interval": "59s"}), None, Some("spec.interval")),
            (SCHEDULES, json!({"interval": "1d"}), None, Some("spec.interval")),
            (
                SCHEDULES,
                json!({"interval": "1h", "selector": selector}),
                None,
                Some("spec.selector"),
            ),
            (BACKUPS, json!({"forget": true}), Some(json!({})), None),
            (BACKUPS, json!({"claimName": "b"}), Some(json!({})), Some("spec")),
            (RESTORES, json!({"backupName": "b"}), None, None),
            (RESTORES, json!({}), None, Some("spec")),
            (RESTORES, json!({"snapshotId": "1"}), None, None),
            (
                RESTORES,
                json!({"keptVolume": "v", "repositoryName": "r"}),
                None,
                Some("spec"),
            ),
            (
                RESTORES,
                json!({"keptVolume": "v", "replaces": "u"}),
                Some(json!({"keptVolume": "v"})),
                Some("spec"),
            ),
            (
                RESTORES,
                json!({"sourceClaimName": "a."}),
                None,
                Some("spec.sourceClaimName"),
            ),
            (
                RESTORES,
                json!({"backupName": "b", "snapshotId": "1"}),
                None,
                Some("spec.backupName"),
            ),
        ] {
            let field = check(plural, &spec, old.as_ref()).err().map(|(field, _)| field);
            assert_eq!(field, expected, "{spec}");
        }
    }
}
