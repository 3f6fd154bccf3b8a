//! Property test of the selector index against brute-force matching.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Step {
    Service(u8, Option<Labels>),
    Pod(u8, Option<Labels>),
}

fn some_labels(least: usize) -> impl Strategy<Value = Labels> {
    prop::collection::btree_map("[ab]", "[xy]", least..3)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0_u8..4, prop::option::of(some_labels(1))).prop_map(|(n, selector)| Step::Service(n, selector)),
        (0_u8..6, prop::option::of(some_labels(0))).prop_map(|(n, labels)| Step::Pod(n, labels)),
    ]
}

/// Returns a key. Even and odd numbers are in different Namespaces.
fn key(kind: &str, number: u8) -> Key {
    Key::new(
        if number.is_multiple_of(2) { "even" } else { "odd" },
        &format!("{kind}{number}"),
    )
}

proptest! {
    #[test]
    fn index_agrees_with_brute_force_matching(steps in prop::collection::vec(step(), 0..40)) {
        let mut matches = Matches::default();
        let (mut services, mut pods) = (BTreeMap::<Key, Labels>::new(), BTreeMap::<Key, Labels>::new());
        for step in steps {
            match step {
                Step::Service(number, selector) => {
                    let service = key("s", number);
                    let within = pods.iter().filter(|(pod, _)| pod.namespace == service.namespace);
                    matches.set_service(&service, selector.as_ref(), within.map(|(pod, labels)| (pod.clone(), labels)));
                    match selector {
                        Some(selector) => services.insert(service, selector),
                        None => services.remove(&service),
                    };
                }
                Step::Pod(number, labels) => {
                    let pod = key("p", number);
                    let before = pods.get(&pod).cloned();
                    matches.set_pod(&pod, before.as_ref(), labels.as_ref());
                    match labels {
                        Some(labels) => pods.insert(pod, labels),
                        None => pods.remove(&pod),
                    };
                }
            }
        }
        for (service, selector) in &services {
            let wanted: BTreeSet<Key> = pods
                .iter()
                .filter(|(pod, labels)| pod.namespace == service.namespace && is_selected(selector, labels))
                .map(|(pod, _)| pod.clone())
                .collect();
            prop_assert_eq!(matches.pods.get(service).cloned().unwrap_or_default(), wanted);
        }
        prop_assert_eq!(matches.selectors.len(), services.len());
        prop_assert!(matches.by_pair.len() <= services.len());
    }
}
