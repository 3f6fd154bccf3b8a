//! The default `imagePullPolicy`.

use engenho_apimachinery::image_reference::ImageReference;

/// Returns the default pull policy: `Always` for the tag `latest`, otherwise `IfNotPresent`. An invalid reference does
/// not count as `latest`.
pub(crate) fn pull_policy(reference: &str) -> &'static str {
    if is_latest(reference) { "Always" } else { "IfNotPresent" }
}

/// Returns true if a valid reference has the tag `latest`, or has neither a tag nor a digest.
fn is_latest(reference: &str) -> bool {
    ImageReference::parse(reference).is_ok_and(|parts| parts.tag.map_or(parts.digest.is_none(), |tag| tag == "latest"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_latest_or_untagged_image_is_always_pulled() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        let table = [
            ("nginx".to_owned(), true),
            ("nginx:latest".to_owned(), true),
            ("library/nginx".to_owned(), true),
            ("localhost:5000/a/b_c/d--e".to_owned(), true),
            ("[::1]:5000/a:latest".to_owned(), true),
            ("Registry.example/a".to_owned(), true),
            (format!("nginx:latest@{digest}"), true),
            (format!("nginx@{digest}"), false),
            ("nginx:1".to_owned(), false),
            ("registry.example:5000/a:1".to_owned(), false),
            ("x".repeat(247), true),
            // Invalid references.
            ("x".repeat(248), false),
            (String::new(), false),
            (" nginx".to_owned(), false),
            ("Nginx".to_owned(), false),
            ("a//b".to_owned(), false),
            ("a/B".to_owned(), false),
            ("nginx:".to_owned(), false),
            ("nginx@sha256:0a".to_owned(), false),
            ("a..b".to_owned(), false),
            ("0a".repeat(32), false),
            ("[::1/a".to_owned(), false),
        ];
        for (reference, latest) in table {
            assert_eq!(is_latest(&reference), latest, "{reference}");
        }
        assert_eq!((pull_policy("a"), pull_policy("a:1")), ("Always", "IfNotPresent"));
    }
}
