//! Tests of label selectors and node selectors that are compiled from `k8s-openapi` structs.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{label_selector, required_nodes, selects, try_label_selector};

fn labels(value: Value) -> Labels {
    serde_json::from_value(value).unwrap()
}

fn selector(value: Value) -> Selector {
    let typed: LabelSelector = serde_json::from_value(value).unwrap();
    label_selector!(Some(&typed))
}

#[test]
fn selectors_match_as_upstream() {
    let web = labels(json!({"app": "web", "tier": "front"}));
    let table = [
        (json!({}), true),
        (json!({"matchLabels": {"app": "web"}}), true),
        (json!({"matchLabels": {"app": "db"}}), false),
        (
            json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["db"]}]}),
            true,
        ),
        (
            json!({"matchExpressions": [{"key": "none", "operator": "NotIn", "values": ["db"]}]}),
            true,
        ),
        (
            json!({"matchExpressions": [{"key": "tier", "operator": "DoesNotExist"}]}),
            false,
        ),
        (
            json!({"matchExpressions": [{"key": "tier", "operator": "Exists"}]}),
            true,
        ),
        (json!({"matchExpressions": [{"key": "tier", "operator": "?"}]}), false),
    ];
    for (text, expected) in table {
        assert_eq!(selector(text.clone()).matches(&web), expected, "{text}");
        let typed: LabelSelector = serde_json::from_value(text.clone()).unwrap();
        assert_eq!(selects!(&typed, Some(&web)), expected, "{text}");
    }
    let missing = label_selector!(None::<&LabelSelector>);
    assert!(!missing.matches(&web));
    assert!(selector(json!({})).is_everything() && !Selector::NOTHING.is_everything());
    let both =
        selector(json!({"matchLabels": {"app": "web"}})).and(&selector(json!({"matchLabels": {"tier": "back"}})));
    assert!(!both.matches(&web));
}

#[test]
fn node_affinity_matches_labels_names_and_numbers() {
    let spec = |terms: Value| {
        let required = json!({"nodeSelectorTerms": terms});
        let spec = json!({"containers": [], "affinity": {"nodeAffinity":
            {"requiredDuringSchedulingIgnoredDuringExecution": required}}});
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        required_nodes!(&spec)
    };
    let node = labels(json!({"cores": "8"}));
    let above = spec(json!([{"matchExpressions": [{"key": "cores", "operator": "Gt", "values": ["4"]}]}]));
    assert!(above.matches("a", &node) && above.named().is_none());
    let field = |name: &str| json!({"key": "metadata.name", "operator": "In", "values": [name]});
    let named = spec(json!([{"matchFields": [field("a")]}, {"matchFields": [field("b")]}]));
    assert!(named.matches("a", &node) && !named.matches("c", &node));
    assert_eq!(named.named(), Some(["a".to_owned(), "b".to_owned()].into()));
    let never = spec(json!([{"matchFields": [field("a"), field("b")]}]));
    assert_eq!(never.named(), Some(BTreeSet::new()));
    assert!(!spec(json!([{}])).matches("a", &node), "an empty term matches nothing");
}

#[test]
fn parsed_selectors_match_labels() {
    let labels: Labels = [
        ("app".to_owned(), "web".to_owned()),
        ("tier".to_owned(), "x".to_owned()),
    ]
    .into();
    let table = [
        ("", Some(true)),
        ("app=web", Some(true)),
        ("app==web,tier=x", Some(true)),
        ("app!=web", Some(false)),
        ("app in (db,web),tier", Some(true)),
        ("app notin (db, web)", Some(false)),
        ("!app", Some(false)),
        ("!other,other notin (a)", Some(true)),
        ("app like (a)", None),
        ("a b", None),
    ];
    for (text, expected) in table {
        let selected = Selector::parse(text)
            .ok()
            .map(|selector| selector.selects(Some(&labels)));
        assert_eq!(selected, expected, "{text}");
    }
}

#[test]
fn formatted_selector_parses_back() {
    let selector: LabelSelector = serde_json::from_value(json!({
        "matchLabels": {"a": "b"},
        "matchExpressions": [
            {"key": "c", "operator": "In", "values": ["d", "e"]},
            {"key": "f", "operator": "NotIn", "values": ["g"]},
            {"key": "h", "operator": "Exists"},
            {"key": "i", "operator": "DoesNotExist"},
        ],
    }))
    .unwrap();
    let selector = try_label_selector!(&selector).unwrap();
    assert_eq!(selector.to_string(), "a=b,c in (d,e),f notin (g),h,!i");
    assert_eq!(Selector::parse(&selector.to_string()), Ok(selector));
}

#[test]
fn absent_labels_match_like_empty_labels() {
    assert!(selector(json!({})).selects(None));
    assert!(!selector(json!({"matchLabels": {"app": "web"}})).selects(None));
    let numbers = json!({"matchExpressions": [{"key": "cores", "operator": "Gt", "values": ["4"]}]});
    assert!(
        !selector(numbers).matches(&labels(json!({"cores": "8"}))),
        "a LabelSelector has no Gt operator"
    );
    assert!(!Selector::parse(&Selector::NOTHING.to_string()).unwrap().selects(None));
}

#[test]
fn parsed_selector_exposes_requirements_and_required_values() {
    let selector = Selector::parse("c=d,a in (x,y),n>1,!b").unwrap();
    assert_eq!(selector.required_values().collect::<Vec<_>>(), ["d"]);
    let expected = [
        json!({"key": "a", "operator": "In", "values": ["x", "y"]}),
        json!({"key": "b", "operator": "DoesNotExist"}),
        json!({"key": "c", "operator": "In", "values": ["d"]}),
    ];
    assert_eq!(selector.requirements(), expected);
}

proptest! {
    #[test]
    fn parse_and_format_round_trip(text in "[a-c!=(), in]{0,24}") {
        if let Ok(read) = Selector::parse(&text) {
            prop_assert_eq!(Selector::parse(&read.to_string()), Ok(read));
        }
    }
}
