//! Pod template hash, encoded in upstream's vowel-free alphabet so that it forms no words.

use k8s_openapi::api::core::v1::PodTemplateSpec;

const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
/// FNV-1a, 32 bits.
const BASIS: u32 = 0x811c_9dc5;
const PRIME: u32 = 0x0100_0193;

/// Returns a template's hash, at most 10 characters long. A nonzero `collisions` count changes the hash.
pub(crate) fn of(template: &PodTemplateSpec, collisions: i32) -> String {
    // Maps in typed objects are sorted, so the JSON of a template is deterministic.
    let mut text = serde_json::to_vec(template).unwrap_or_default();
    if collisions != 0 {
        text.extend(collisions.to_le_bytes());
    }
    let sum = text
        .iter()
        .fold(BASIS, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(PRIME));
    let digits = sum.to_string();
    digits
        .bytes()
        .map(|digit| char::from(ALPHABET[usize::from(digit) % ALPHABET.len()]))
        .collect()
}

#[cfg(test)]
mod tests {
    use engenho_controller_testing::samples;
    use k8s_openapi::api::apps::v1::DaemonSet;
    use serde_json::json;

    use super::*;

    #[test]
    fn hash_is_stable_and_depends_on_template_and_collisions() {
        let template = |image: &str| -> PodTemplateSpec {
            serde_json::from_value(json!({"spec": {"containers": [{"name": "a", "image": image}]}})).unwrap()
        };
        let name = of(&template("a:1"), 0);
        // These are in the names of stored ReplicaSets and ControllerRevisions.
        assert_eq!(name, "6b9797b4c5");
        assert!((1..=10).contains(&name.len()) && name.bytes().all(|letter| ALPHABET.contains(&letter)));
        assert_ne!(name, of(&template("a:2"), 0));
        assert_eq!(of(&template("a:1"), 1), "66b6d66754");
    }

    /// Fails if a newer k8s-openapi adds, drops or reorders a field of an existing template.
    #[test]
    fn hashed_text_is_the_sorted_json_in_every_known_version() {
        for (json, set) in samples::<DaemonSet>() {
            let text = serde_json::to_string(&set.spec.template).unwrap();
            assert_eq!(text, json["spec"]["template"].to_string());
        }
    }
}
