//! Label selectors as they appear in Event and condition messages.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// Formats a selector as upstream's generated `LabelSelector.String` does, or as `<nil>` if there is none.
pub(crate) fn describe_selector(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else {
        return "<nil>".to_owned();
    };
    let labels = selector.match_labels.iter().flatten();
    let labels = labels.map(|(key, value)| format!("{key}: {value},"));
    let expressions = selector.match_expressions.iter().flatten().map(|expression| {
        let values = expression.values.as_deref().unwrap_or_default().join(" ");
        let (key, operator) = (&expression.key, &expression.operator);
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.collect::<String>(),
        expressions.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selector_is_described_as_upstream_does() {
        let selector: LabelSelector = serde_json::from_value(json!({
            "matchLabels": {"a": "b"},
            "matchExpressions": [{"key": "c", "operator": "In", "values": ["d", "e"]}],
        }))
        .unwrap();
        let expected = "&LabelSelector{MatchLabels:map[string]string{a: b,},MatchExpressions:[]LabelSelectorRequirement{\
            LabelSelectorRequirement{Key:c,Operator:In,Values:[d e],},},}";
        assert_eq!(describe_selector(Some(&selector)), expected);
    }
}
