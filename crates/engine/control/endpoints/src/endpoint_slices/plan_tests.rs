//! Tests of EndpointSlice reconciliation, including the number of writes.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::endpoint_slices::zones::ZonesError;
use crate::fixtures::{node, object, pod, pod_with, service};

/// A Service with its Pods, Nodes and stored slices.
struct Fixture {
    service: Service,
    pods: Vec<Arc<Pod>>,
    nodes: BTreeMap<String, Option<String>>,
    zones: Zones,
    slices: Vec<Arc<EndpointSlice>>,
    names: usize,
}

/// Numbers of created, updated and deleted slices.
type Writes = (usize, usize, usize);

impl Fixture {
    fn new(spec: Value, pods: impl IntoIterator<Item = Pod>) -> Self {
        let nodes = (0..2000).map(|number| (format!("n{number}"), None));
        Self {
            service: service(spec),
            pods: pods.into_iter().map(Arc::new).collect(),
            nodes: nodes.collect(),
            zones: Zones::default(),
            slices: Vec::new(),
            names: 0,
        }
    }

    fn plan(&self) -> Plan {
        plan(&View {
            service: &self.service,
            pods: &self.pods,
            nodes: &self.nodes,
            slices: &self.slices,
            zones: &self.zones,
            trigger_unix_ms: None,
        })
    }

    /// Applies the plan.
    fn settle(&mut self) -> (Writes, Vec<HintsOutcome>) {
        let Plan { changes, outcomes } = self.plan();
        let writes = (changes.create.len(), changes.replace.len(), changes.delete.len());
        for mut new in changes.create {
            self.names += 1;
            let prefix = new.metadata.generate_name.take().unwrap();
            new.metadata.name = Some(format!("{prefix}{}", self.names));
            self.slices.push(Arc::new(new));
        }
        for new in changes.replace {
            let old = self
                .slices
                .iter_mut()
                .find(|old| old.metadata.name == new.metadata.name)
                .unwrap();
            *old = Arc::new(new);
        }
        for gone in changes.delete {
            self.slices.retain(|slice| slice.metadata.name != gone.metadata.name);
        }
        (writes, outcomes)
    }

    /// Applies the plan and asserts that a second one is empty.
    fn settled(&mut self) -> Writes {
        let writes = self.settle().0;
        assert!(self.plan().changes.is_empty(), "a second reconcile must write nothing");
        writes
    }

    fn sizes(&self) -> Vec<usize> {
        let mut sizes: Vec<usize> = self
            .slices
            .iter()
            .map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len))
            .collect();
        sizes.sort_unstable();
        sizes
    }

    fn json(&self) -> Value {
        let slices: Vec<&EndpointSlice> = self.slices.iter().map(|slice| &**slice).collect();
        serde_json::to_value(slices).unwrap()
    }
}

#[test]
fn slice_content_matches_upstream() {
    let mut fixture = Fixture::new(json!({}), [pod(1)]);
    fixture.nodes.insert("n1".into(), Some("east".into()));
    assert_eq!(fixture.settled(), (1, 0, 0));
    let slice = &fixture.json()[0];
    assert_eq!(slice["metadata"]["name"], "web-1");
    assert_eq!(
        slice["metadata"]["labels"],
        json!({
            "team": "a",
            "kubernetes.io/service-name": "web",
            "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
        })
    );
    assert_eq!(
        slice["metadata"]["ownerReferences"],
        json!([{"apiVersion": "v1", "kind": "Service", "name": "web", "uid": "S", "controller": true, "blockOwnerDeletion": true}])
    );
    assert_eq!(slice["addressType"], "IPv4");
    assert_eq!(slice["ports"], json!([{"name": "", "port": 8080, "protocol": "TCP"}]));
    assert_eq!(
        slice["endpoints"],
        json!([{
            "addresses": ["10.244.0.2"],
            "conditions": {"ready": true, "serving": true, "terminating": false},
            "nodeName": "n1",
            "targetRef": {"kind": "Pod", "name": "p0001", "namespace": "ns", "uid": "P1"},
            "zone": "east",
        }])
    );
}

#[test]
fn endpoint_conditions_follow_the_pod() {
    let ending = |is_ready: bool| {
        let mut pod = pod_with(1, 1, is_ready);
        pod.metadata.deletion_timestamp = Some(object(json!("2023-11-14T22:13:20Z")));
        pod
    };
    let over = |phase: &str| {
        let mut pod = pod(1);
        pod.status.as_mut().unwrap().phase = Some(phase.into());
        pod
    };
    let cases: [(Pod, bool, Option<[bool; 3]>); 8] = [
        (pod(1), false, Some([true, true, false])),
        (pod_with(1, 1, false), false, Some([false, false, false])),
        (pod_with(1, 1, false), true, Some([true, false, false])),
        (ending(true), false, Some([false, true, true])),
        (ending(false), false, Some([false, false, true])),
        (ending(true), true, Some([true, true, true])),
        (over("Succeeded"), true, None),
        (over("Failed"), false, None),
    ];
    for (number, (pod, publishes_all, wanted)) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::new(json!({"publishNotReadyAddresses": publishes_all}), [pod]);
        fixture.settled();
        let conditions = fixture.slices[0]
            .endpoints
            .as_ref()
            .unwrap()
            .first()
            .and_then(|endpoint| endpoint.conditions.clone());
        let conditions = conditions.map(|c| [c.ready, c.serving, c.terminating].map(Option::unwrap));
        assert_eq!(conditions, wanted, "case {number}");
    }
}

#[test]
fn service_without_endpoints_has_a_placeholder_slice() {
    let mut fixture = Fixture::new(json!({}), []);
    assert_eq!(fixture.settled(), (1, 0, 0));
    assert_eq!(
        (fixture.sizes(), fixture.json()[0]["ports"].clone()),
        (vec![0], Value::Null)
    );
    fixture.pods = vec![Arc::new(pod(1))];
    assert_eq!(
        fixture.settled(),
        (0, 1, 0),
        "the placeholder is updated, not recreated"
    );
    fixture.pods.clear();
    assert_eq!(fixture.settled(), (0, 1, 0), "the slice becomes the placeholder");
}

#[test]
fn pods_on_missing_nodes_are_skipped() {
    let mut fixture = Fixture::new(json!({}), [pod(1), pod(2)]);
    fixture.nodes.remove("n2");
    fixture.settled();
    assert_eq!(fixture.sizes(), [1]);
    fixture.service = service(json!({"publishNotReadyAddresses": true}));
    fixture.settled();
    assert_eq!(fixture.sizes(), [2]);
}

#[test]
fn differently_resolved_named_ports_get_separate_slices() {
    let ports = json!([{"name": "web", "port": 80, "targetPort": "http", "protocol": "TCP"}]);
    let mut fixture = Fixture::new(json!({"ports": ports}), (0..4).map(pod));
    assert_eq!(fixture.settled(), (2, 0, 0));
    let mut numbers: Vec<Value> = (0..2).map(|i| fixture.json()[i]["ports"][0]["port"].clone()).collect();
    numbers.sort_by_key(Value::as_i64);
    assert_eq!((numbers, fixture.sizes()), (vec![json!(8000), json!(8001)], vec![2, 2]));
}

#[test]
fn headless_service_has_hostnames_and_needs_no_ports() {
    let mut named = pod(1);
    let spec = named.spec.as_mut().unwrap();
    (spec.hostname, spec.subdomain) = (Some("db-0".into()), Some("web".into()));
    let mut fixture = Fixture::new(json!({"clusterIP": "None", "ports": null}), [named, pod(2)]);
    fixture.settled();
    let slice = &fixture.json()[0];
    assert_eq!(slice["metadata"]["labels"]["service.kubernetes.io/headless"], "");
    assert_eq!(slice["ports"], Value::Null);
    assert_eq!(slice["endpoints"][0]["hostname"], "db-0");
    assert_eq!(slice["endpoints"][1]["hostname"], Value::Null);
}

#[test]
fn each_family_has_its_slices() {
    let mut both = pod(1);
    let ips = json!([{"ip": "10.244.0.2"}, {"ip": "fd00:0::2"}]);
    both.status.as_mut().unwrap().pod_ips = object(ips);
    let mut fixture = Fixture::new(json!({"ipFamilies": ["IPv4", "IPv6"]}), [both, pod(2)]);
    assert_eq!(fixture.settled(), (2, 0, 0));
    assert_eq!(fixture.sizes(), [1, 2]);
    fixture.service = service(json!({}));
    assert_eq!(fixture.settled(), (0, 0, 1));
    assert_eq!(fixture.slices[0].address_type, "IPv4");
}

#[test]
fn small_changes_write_few_slices() {
    let mut fixture = Fixture::new(json!({}), (0..250).map(pod));
    assert_eq!((fixture.settled(), fixture.sizes()), ((3, 0, 0), vec![50, 100, 100]));
    fixture.pods.push(Arc::new(pod(300)));
    assert_eq!((fixture.settled(), fixture.sizes()), ((0, 1, 0), vec![51, 100, 100]));
    // A new endpoint takes the place of one removed from a full slice.
    let first = fixture.slices[0].endpoints.as_ref().unwrap()[0]
        .target_ref
        .clone()
        .unwrap()
        .name;
    fixture.pods.retain(|pod| pod.metadata.name != first);
    fixture.pods.push(Arc::new(pod(301)));
    assert_eq!(fixture.settled(), (0, 1, 0));
    // A changed endpoint updates only its own slice.
    let last = fixture.pods.pop().unwrap();
    fixture.pods.push(Arc::new(pod_with(301, 301, false)));
    assert_eq!(
        (fixture.settled(), last.metadata.name.as_deref()),
        ((0, 1, 0), Some("p0301"))
    );
    // A change of the Service's labels updates all slices.
    fixture.service.metadata.labels = None;
    assert_eq!(fixture.settled(), (0, 3, 0));
}

#[test]
fn slices_of_an_earlier_service_are_deleted() {
    let mut fixture = Fixture::new(json!({}), [pod(1)]);
    fixture.settled();
    fixture.service.metadata.uid = Some("T".into());
    assert_eq!(fixture.settled(), (1, 0, 1));
    fixture.service.metadata.deletion_timestamp = Some(object(json!("2023-11-14T22:13:20Z")));
    fixture.slices.clear();
    assert!(
        fixture.plan().changes.is_empty(),
        "a terminating Service gets no new slices"
    );
}

#[test]
fn trigger_time_is_annotated() {
    let fixture = Fixture::new(json!({}), [pod(1)]);
    let plan = plan(&View {
        service: &fixture.service,
        pods: &fixture.pods,
        nodes: &fixture.nodes,
        slices: &[],
        zones: &fixture.zones,
        trigger_unix_ms: Some(1_700_000_000_000),
    });
    let annotations = plan.changes.create[0].metadata.annotations.as_ref().unwrap();
    assert_eq!(
        annotations["endpoints.kubernetes.io/last-change-trigger-time"],
        "2023-11-14T22:13:20Z"
    );
}

#[test]
fn traffic_distribution_gives_hints() {
    let zone = json!([{"name": "east"}]);
    let cases = [
        (json!(null), Value::Null),
        (json!("PreferClose"), json!({"forZones": zone})),
        (json!("PreferSameZone"), json!({"forZones": zone})),
        (
            json!("PreferSameNode"),
            json!({"forZones": zone, "forNodes": [{"name": "n1"}]}),
        ),
        (json!("Other"), Value::Null),
    ];
    let mut fixture = Fixture::new(json!({}), [pod(1), pod_with(2, 2, false)]);
    fixture.nodes.insert("n1".into(), Some("east".into()));
    for (distribution, wanted) in cases {
        fixture.service = service(json!({"trafficDistribution": distribution}));
        fixture.settled();
        let slice = &fixture.json()[0];
        assert_eq!(slice["endpoints"][0]["hints"], wanted, "{distribution}");
        assert_eq!(slice["endpoints"][1]["hints"], Value::Null, "{distribution}");
    }
}

/// Builds a Service in `Auto` mode, with the given numbers of nodes and Pods in each zone.
fn auto_mode(nodes: &[usize], pods: &[usize]) -> Fixture {
    let mut fixture = Fixture::new(json!({}), []);
    let mode = ("service.kubernetes.io/topology-mode".to_owned(), "Auto".to_owned());
    fixture.service.metadata.annotations = Some([mode].into());
    let mut all = Vec::new();
    for (zone, (nodes, pods)) in nodes.iter().zip(pods).enumerate() {
        let name = format!("z{zone}");
        for number in 0..*nodes {
            all.push(node(zone * 100 + number, &name));
            fixture
                .nodes
                .insert(format!("n{}", zone * 100 + number), Some(name.clone()));
        }
        fixture
            .pods
            .extend((0..*pods).map(|number| Arc::new(pod_with(zone * 100 + number, zone * 100, true))));
    }
    fixture.zones = Zones::of(all.iter());
    fixture
}

/// Counts the endpoints hinted for each zone.
fn for_zones(fixture: &Fixture) -> BTreeMap<String, usize> {
    let mut zones = BTreeMap::new();
    let endpoints = fixture.slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    for zone in endpoints
        .filter_map(|endpoint| endpoint.hints.as_ref()?.for_zones.as_ref())
        .flatten()
    {
        *zones.entry(zone.name.clone()).or_default() += 1;
    }
    zones
}

#[test]
fn auto_mode_distributes_endpoints_by_cpu() {
    let counts = |list: &[(&str, usize)]| list.iter().map(|(zone, n)| ((*zone).to_owned(), *n)).collect();
    let cases: [(&[usize], &[usize], BTreeMap<String, usize>, Option<ZonesError>); 6] = [
        (&[1, 1], &[3, 3], counts(&[("z0", 3), ("z1", 3)]), None),
        (&[1, 1], &[6, 0], counts(&[("z0", 3), ("z1", 3)]), None),
        (&[3, 1], &[2, 6], counts(&[("z0", 6), ("z1", 2)]), None),
        (&[1, 0], &[4, 0], counts(&[]), Some(ZonesError::Unknown)),
        (
            &[1, 1],
            &[1, 0],
            counts(&[]),
            Some(ZonesError::Few { endpoints: 1, zones: 2 }),
        ),
        (
            &[1, 1],
            &[2, 1],
            counts(&[]),
            Some(ZonesError::Overload { endpoints: 3, zones: 2 }),
        ),
    ];
    for (nodes, pods, wanted, refused) in cases {
        let mut fixture = auto_mode(nodes, pods);
        let outcomes = fixture.settle().1;
        assert_eq!(outcomes[0].refused, refused, "{nodes:?} {pods:?}");
        assert_eq!(for_zones(&fixture), wanted, "{nodes:?} {pods:?}");
        assert!(fixture.plan().changes.is_empty());
    }
}

#[test]
fn hints_are_removed_with_the_annotation() {
    let mut fixture = auto_mode(&[1, 1], &[2, 2]);
    fixture.settled();
    assert_eq!(for_zones(&fixture).len(), 2);
    fixture.service.metadata.annotations = None;
    assert_eq!(fixture.settled(), (0, 1, 0));
    assert!(for_zones(&fixture).is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// After any history, each expected Pod appears once, no slice is oversized, and a second reconcile writes nothing.
    #[test]
    fn slices_are_right_after_any_history(
        steps in prop::collection::vec((prop::collection::btree_set(0_usize..350, 0..300), any::<bool>()), 1..6),
        zones in any::<bool>(),
    ) {
        let mut fixture = if zones { auto_mode(&[2, 1], &[0, 0]) } else { Fixture::new(json!({}), []) };
        for number in 0..350 {
            fixture.nodes.insert(format!("n{number}"), zones.then(|| format!("z{}", number % 2)));
        }
        for (pods, is_ready) in steps {
            fixture.pods = pods.iter().map(|number| Arc::new(pod_with(*number, *number, is_ready || number % 3 > 0))).collect();
            let before = fixture.slices.len();
            let ((created, replaced, deleted), _) = fixture.settle();
            prop_assert!(deleted == 0 || created == 0, "what is deleted could have been reused");
            prop_assert!(replaced <= before);
            let second = fixture.plan().changes;
            prop_assert!(second.is_empty(), "{:?}", (second.create.len(), second.replace.len(), second.delete.len()));
            let endpoints = fixture.slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
            let mut names: Vec<String> = endpoints.map(|e| e.target_ref.clone().unwrap().name.unwrap()).collect();
            names.sort_unstable();
            let wanted: Vec<String> = pods.iter().map(|number| format!("p{number:04}")).collect();
            prop_assert_eq!(names, wanted);
            prop_assert!(fixture.sizes().iter().all(|size| *size <= ENDPOINTS_MAX));
            prop_assert!(!fixture.slices.is_empty());
        }
    }
}
