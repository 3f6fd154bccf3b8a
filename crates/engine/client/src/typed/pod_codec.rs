//! Decoding of Pods for the informer. Most updates keep the spec, which is then copied from the previous version.

use engenho_apimachinery::json_cursor::locate;
use k8s_openapi::api::core::v1::{Pod, PodSpec};

use crate::typed::kinds::Kind;

/// Implements [`Kind::from_update`].
pub(crate) fn decode(json: &[u8], before: Option<(&[u8], &Pod)>) -> serde_json::Result<Pod> {
    let known = before.and_then(|(old_json, old)| {
        let (range, old_range) = (locate(json, &["spec"])?, locate(old_json, &["spec"])?);
        let spec = derive_spec(&json[range.clone()], &old_json[old_range], old.spec.as_ref()?)?;
        Some(([&json[..range.start], b"null", &json[range.end..]].concat(), spec))
    });
    let mut pod = Pod::from_json(known.as_ref().map_or(json, |(rest, _)| rest))?;
    // A clone has no spare capacity.
    pod.spec = known.map(|(_, spec)| spec).or_else(|| pod.spec.clone());
    if let Some(status) = &mut pod.status {
        let containers = [&mut status.container_statuses, &mut status.init_container_statuses];
        containers.into_iter().flatten().for_each(Vec::shrink_to_fit);
    }
    Ok(pod)
}

/// Returns the spec if its JSON equals that of `old`, or has only gained `nodeName`.
fn derive_spec(json: &[u8], old_json: &[u8], old: &PodSpec) -> Option<PodSpec> {
    if json == old_json {
        return Some(old.clone());
    }
    let node = locate(json, &["nodeName"])?;
    let head = json[..node.start].strip_suffix(br#","nodeName":"#)?;
    if old_json.strip_prefix(head)? != &json[node.end..] {
        return None;
    }
    let node_name = serde_json::from_slice(&json[node]).ok()?;
    Some(PodSpec {
        node_name,
        ..old.clone()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn version(image: &str, node: &Value, priority: i32, phase: &str) -> Vec<u8> {
        let mut pod = json!({
            "metadata": {"name": "a", "labels": {"spec": phase}, "managedFields": [{"manager": phase}]},
            "spec": {"containers": [{"name": "c", "image": image}], "overhead": {"cpu": "0.1"}, "priority": priority},
            "status": {"phase": phase},
        });
        if !node.is_null() {
            pod["spec"]["nodeName"] = node.clone();
        }
        pod.to_string().into()
    }

    #[test]
    fn every_update_decodes_as_without_its_predecessor() {
        let nodes = [Value::Null, json!("n"), json!("m\""), json!(7)];
        let versions = Vec::from_iter((0..32).map(|bits: usize| {
            let pick = |bit: usize| bits >> bit & 1;
            version(
                ["i", "j"][pick(2)],
                &nodes[bits % 4],
                [0, 1][pick(3)],
                ["Pending", "Running"][pick(4)],
            )
        }));
        for old_json in &versions {
            let old = decode(old_json, None).unwrap();
            for json in &versions {
                assert_eq!(
                    decode(json, Some((old_json, &old))).unwrap(),
                    Pod::from_json(json).unwrap()
                );
            }
        }
    }

    #[test]
    fn binding_and_status_updates_reuse_the_spec() {
        let old_json = version("i", &Value::Null, 0, "Pending");
        let marked = Pod::from_json(&version("i", &Value::Null, 9, "Pending")).unwrap();
        for node in [Value::Null, json!("n")] {
            let pod = decode(&version("i", &node, 0, "Running"), Some((&old_json, &marked))).unwrap();
            assert_eq!(pod.spec.unwrap().priority, Some(9));
        }
    }
}
