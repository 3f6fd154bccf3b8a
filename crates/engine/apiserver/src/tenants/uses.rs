//! The ServiceAccount, Secrets, ConfigMaps and claims that a pod or workload uses.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{fields, items, text};
use serde_json::Value;

use super::plan;
use crate::base::object;

/// A PersistentVolumeClaim of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claim {
    pub name: String,
    /// True for a StatefulSet's claims, whose names are `name`, a hyphen and an ordinal.
    pub has_ordinal: bool,
    pub is_written: bool,
}

impl Claim {
    pub(crate) fn written(name: String) -> Self {
        Self {
            name,
            has_ordinal: false,
            is_written: true,
        }
    }

    /// Returns whether both can be the same claim.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let is_numbered = |claim: &Self, series: &Self| {
            let parts = claim.name.rsplit_once('-');
            parts.is_some_and(|(name, ordinal)| name == series.name && ordinal.parse::<u64>().is_ok())
        };
        match (self.has_ordinal, other.has_ordinal) {
            (false, true) => is_numbered(self, other),
            (true, false) => is_numbered(other, self),
            _ => self.name == other.name,
        }
    }
}

/// The objects that a pod or workload names.
#[derive(Debug, Default)]
pub(crate) struct Uses {
    pub account: String,
    pub secrets: BTreeSet<String>,
    pub config_maps: BTreeSet<String>,
    pub claims: Vec<Claim>,
}

impl Uses {
    /// Reads `pod`, which is `owner` itself or its template.
    pub(crate) fn of(owner: &Value, pod: &Value) -> Self {
        let spec = &pod["spec"];
        let mut uses = Self {
            account: plan::account_of(pod).to_owned(),
            ..Self::default()
        };
        uses.add_references(spec);
        for volume in items(&spec["volumes"]) {
            if let Some(name) = volume["persistentVolumeClaim"]["claimName"].as_str() {
                uses.claims.push(Claim {
                    is_written: !is_read_only(spec, volume),
                    ..Claim::written(name.to_owned())
                });
            } else if volume["ephemeral"].is_object() && std::ptr::eq(owner, pod) {
                let name = format!("{}-{}", object::name(pod), text(&volume["name"]));
                uses.claims.push(Claim::written(name));
            }
        }
        for template in items(&owner["spec"]["volumeClaimTemplates"]) {
            uses.claims.push(Claim {
                has_ordinal: true,
                ..Claim::written(format!("{}-{}", object::name(template), object::name(owner)))
            });
        }
        uses
    }

    /// Adds the ConfigMaps and Secrets that a part of a pod's spec mounts or has in an environment.
    fn add_references(&mut self, part: &Value) {
        for item in items(part) {
            self.add_references(item);
        }
        for (field, value) in fields(part) {
            let names = [&value["name"], &value["secretName"]].into_iter();
            let names = names.filter_map(Value::as_str).map(str::to_owned);
            match field.as_str() {
                "secret" | "secretRef" | "secretKeyRef" => self.secrets.extend(names),
                "configMap" | "configMapRef" | "configMapKeyRef" => self.config_maps.extend(names),
                _ => self.add_references(value),
            }
        }
    }

    pub(crate) fn written_claims(&self) -> impl Iterator<Item = &Claim> {
        self.claims.iter().filter(|claim| claim.is_written)
    }

    /// Returns the number of names.
    pub(crate) fn count(&self) -> usize {
        1 + self.secrets.len() + self.config_maps.len() + self.claims.len()
    }
}

/// Returns whether a pod cannot change a claim's volume. With `fsGroup`, the kubelet changes its files' group and mode.
fn is_read_only(spec: &Value, volume: &Value) -> bool {
    let is_named = |it: &&Value| it["name"] == volume["name"];
    let mut mounts = Vec::new();
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in items(&spec[list]) {
            mounts.extend(items(&container["volumeMounts"]).iter().filter(is_named));
            mounts.extend(items(&container["volumeDevices"]).iter().filter(is_named));
        }
    }
    let has_only_readers = !mounts.is_empty() && mounts.iter().all(|mount| mount["readOnly"] == true);
    volume["persistentVolumeClaim"]["readOnly"] == true
        || (has_only_readers && spec["securityContext"]["fsGroup"].is_null())
}
