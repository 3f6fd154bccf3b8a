//! The warning about pods that exist when an ImagePolicy is written. They keep running unchecked, and a refusal would
//! otherwise first show when one has to be replaced.

use std::collections::BTreeSet;

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Write;
use engenho_apiserver::{Status, object};
use serde_json::Value;

use crate::admission::parse;
use crate::policy::Policy;
use crate::workload;

/// Maximum number of pods that are examined, as for a change of a Pod Security level.
const PODS_MAX: usize = 3_000;
/// Maximum number of images that the warning names, and the characters of each.
const NAMED_MAX: usize = 3;
const NAME_CHARS_MAX: usize = 200;

/// Warns about the images of existing pods that the policy covers.
pub(crate) fn warn(write: &Write<'_>, policy: &Policy) -> Result<(), Status> {
    let server = write.server();
    let mut pods = server.list(storage_key::PODS)?;
    let mut images = BTreeSet::new();
    for pod in pods.by_ref().take(PODS_MAX).flatten() {
        images.extend(covered_images(&pod, policy));
    }
    if pods.next().is_some() {
        write.warn(format!(
            "only the first {PODS_MAX} existing pods were compared with this policy"
        ));
    }
    if !images.is_empty() {
        let mut named = Vec::from_iter(images.iter().take(NAMED_MAX).map(|image| format!("{image:?}")));
        named.extend((images.len() > NAMED_MAX).then(|| format!("and {} more", images.len() - NAMED_MAX)));
        let replacements = match policy.is_enforced {
            true => ", and their replacements are refused if they fail it",
            false => "",
        };
        write.warn(format!(
            "existing pods are not checked against this policy{replacements}: {}",
            named.join(", ")
        ));
    }
    Ok(())
}

fn covered_images(pod: &Value, policy: &Policy) -> Vec<String> {
    let has_ended = matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
    if has_ended || workload::is_mirror(pod) || !policy.covers_namespace(object::namespace(pod)) {
        return Vec::new();
    }
    workload::images(&pod["spec"])
        .into_iter()
        .filter(|(_, image)| parse(image).map_or(true, |image| policy.covers_image(&image)))
        .map(|(_, image)| image.chars().take(NAME_CHARS_MAX).collect())
        .collect()
}
