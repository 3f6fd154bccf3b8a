//! Tests of the selector index: against brute-force matching, and at the limit of a namespace.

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

fn key(kind: &str, number: impl std::fmt::Display) -> Key {
    Key::new("ns", &format!("{kind}{number}"))
}

fn pod(key: &Key, labels: &Labels) -> Arc<Pod> {
    let mut pod = Pod::default();
    (pod.metadata.name, pod.metadata.labels) = (Some(key.name.to_string()), Some(labels.clone()));
    Arc::new(pod)
}

fn added(key: &Key, pod: &Arc<Pod>) -> Change<Pod> {
    Change {
        key: key.clone(),
        before: None,
        after: Some(pod.clone()),
    }
}

#[test]
fn pods_are_kept_only_once_selected_and_the_cache_may_be_ahead() {
    let (index, service) = (SelectorIndex::default(), key("s", 0));
    let web = Labels::from([("app".to_owned(), "web".to_owned())]);
    let keys = [0, 1, 2].map(|number| key("p", number));
    let mut cache = BTreeMap::from(keys.clone().map(|key| (key.clone(), pod(&key, &web))));
    for (key, pod) in &cache {
        index.pod_changed(&added(key, pod));
        assert_eq!(Arc::strong_count(pod), 1);
    }
    index.update(&service.namespace, |matches| {
        matches.set_service(&service, Some((&web, 1)))
    });
    cache.remove(&keys[1]);
    cache.insert(keys[2].clone(), pod(&keys[2], &Labels::new()));
    assert_eq!(
        index.pods(&service, |key| cache.get(key).cloned()).0,
        [pod(&keys[0], &web)]
    );
    assert_eq!(index.pods(&service, |_| None).0, [pod(&keys[0], &web)]);
}

#[test]
fn full_namespace_lowers_the_limit_of_its_own_services_until_there_is_room() {
    let (index, reported) = (SelectorIndex::default(), Arc::new(Mutex::new(BTreeSet::new())));
    let own = reported.clone();
    index.listen_to_limits(move |service| _ = own.lock().insert(service.clone()));
    let web = Labels::from([("app".to_owned(), "web".to_owned())]);
    let set = |service: &Key, terms| index.update(&service.namespace, |matches| matches.set_service(service, terms));
    let other = Key::new("other", "s");
    set(&other, Some((&web, 1)));
    for pod_key in (0..100).map(|number| key("p", number)) {
        index.pod_changed(&added(&pod_key, &pod(&pod_key, &web)));
    }
    (0..100).for_each(|number| set(&key("s", number), Some((&web, 10))));
    assert_eq!(index.pods(&key("s", 0), |_| None).1, pods::PORTS_TIMES_PODS_MAX);
    assert!(reported.lock().is_empty());
    for (terms, limit, services) in [(Some((&web, 10)), 512, 101), (None, pods::PORTS_TIMES_PODS_MAX, 100)] {
        set(&key("s", 100), terms);
        assert_eq!(index.pods(&key("s", 0), |_| None).1, limit);
        assert_eq!(index.pods(&other, |_| None).1, pods::PORTS_TIMES_PODS_MAX);
        assert_eq!(std::mem::take(&mut *reported.lock()).len(), services);
    }
}

proptest! {
    #[test]
    fn index_agrees_with_brute_force_matching(steps in prop::collection::vec(step(), 0..40)) {
        let mut matches = Matches::default();
        let (mut services, mut pods) = (BTreeMap::<Key, Labels>::new(), BTreeMap::<Key, Arc<Pod>>::new());
        for step in steps {
            match step {
                Step::Service(number, selector) => {
                    let service = key("s", number);
                    matches.set_service(&service, selector.as_ref().map(|selector| (selector, 1)));
                    match selector {
                        Some(selector) => services.insert(service, selector),
                        None => services.remove(&service),
                    };
                }
                Step::Pod(number, labels) => {
                    let key = key("p", number);
                    let pod = labels.map(|labels| pod(&key, &labels));
                    let before = match &pod {
                        Some(pod) => pods.insert(key.clone(), pod.clone()),
                        None => pods.remove(&key),
                    };
                    matches.set_pod(&Change { key, before, after: pod });
                    matches.pods.values().for_each(|pod| _ = pod.read(|key| pods.get(key).cloned()));
                }
            }
        }
        for (service, selector) in &services {
            let wanted = Vec::from_iter(pods.values().filter(|pod| is_selected(selector, labels(pod))).cloned());
            let selection = &matches.services[service];
            prop_assert_eq!(selection.count, wanted.len());
            prop_assert!(selection.listed.as_ref().is_none_or(|listed| listed.len() <= LISTED_MAX));
            let selected = matches.selected(selection);
            prop_assert_eq!(Vec::from_iter(selected.iter().filter_map(|pod| pod.read(|_| None))), wanted);
        }
        prop_assert_eq!(matches.services.len(), services.len());
        prop_assert!(matches.by_pair.len() <= services.len());
    }
}
