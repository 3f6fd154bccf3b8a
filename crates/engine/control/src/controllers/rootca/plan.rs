//! Desired state of the ConfigMap `kube-root-ca.crt`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;

/// Name of the ConfigMap.
pub(super) const NAME: &str = "kube-root-ca.crt";
/// The only key in its data.
const FILE: &str = "ca.crt";
/// The description annotation and upstream's text for it.
const ANNOTATION: &str = "kubernetes.io/description";
const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
                           endpoints such as the internal service IP or kubernetes.default.svc. No other usage is \
                           guaranteed across distributions of Kubernetes clusters.";

/// A write to the ConfigMap.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Write {
    Create(ConfigMap),
    Replace(ConfigMap),
}

/// Returns the write that the ConfigMap needs, or `None` if it is up to date. Any non-empty description is accepted.
pub(super) fn next_write(namespace: &str, existing: Option<&ConfigMap>, root_ca_pem: &str) -> Option<Write> {
    let data = Some(BTreeMap::from([(FILE.to_owned(), root_ca_pem.to_owned())]));
    let mut map = existing.cloned().unwrap_or_default();
    let annotations = map.metadata.annotations.get_or_insert_default();
    if map.data == data && annotations.get(ANNOTATION).is_some_and(|text| !text.is_empty()) {
        return None;
    }
    annotations.insert(ANNOTATION.to_owned(), DESCRIPTION.to_owned());
    map.data = data;
    if existing.is_some() {
        return Some(Write::Replace(map));
    }
    map.metadata.namespace = Some(namespace.to_owned());
    map.metadata.name = Some(NAME.to_owned());
    Some(Write::Create(map))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(pairs: &[(&str, &str)]) -> Option<BTreeMap<String, String>> {
        Some(pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect())
    }

    fn created() -> ConfigMap {
        match next_write("n", None, "PEM") {
            Some(Write::Create(map)) => map,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn up_to_date_config_map_is_not_rewritten() {
        let mut map = created();
        assert_eq!(map.data, entries(&[("ca.crt", "PEM")]));
        assert_eq!(next_write("n", Some(&map), "PEM"), None);
        map.metadata.annotations = entries(&[(ANNOTATION, "somebody's own words")]);
        map.metadata.labels = entries(&[("a", "b")]);
        assert_eq!(next_write("n", Some(&map), "PEM"), None);
    }

    #[test]
    fn modified_data_is_restored_and_other_fields_are_kept() {
        let mut right = created();
        right.metadata.labels = entries(&[("a", "b")]);
        let expected = Some(Write::Replace(right.clone()));
        let changes: [fn(&mut ConfigMap); 5] = [
            |map| map.data = None,
            |map| map.data = entries(&[("ca.crt", "other")]),
            |map| map.data = entries(&[("ca.crt", "PEM"), ("more", "x")]),
            |map| map.metadata.annotations = entries(&[(ANNOTATION, "")]),
            |map| map.metadata.annotations = None,
        ];
        for change in changes {
            let mut changed = right.clone();
            change(&mut changed);
            assert_eq!(next_write("n", Some(&changed), "PEM"), expected, "{changed:?}");
        }
        let renewed = next_write("n", Some(&right), "NEW");
        right.data = entries(&[("ca.crt", "NEW")]);
        assert_eq!(renewed, Some(Write::Replace(right)));
    }
}
