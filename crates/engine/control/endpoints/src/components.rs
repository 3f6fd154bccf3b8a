//! Endpoints of the built-in scheduler, controller manager, Service proxy and store.
//!
//! Monitoring charts find these components with a Service in `kube-system` that selects their pods. They have no pods
//! here. While such a Service exists, the members serve the component's metrics on upstream's port, and the Nodes on
//! which that port is open become the Service's endpoints.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{Cache, Key, Members, PortUser, Requeue, UsedPort};
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition, PodIP, PodSpec, PodStatus, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::pods;
use crate::selector_index::selector;

const NAMESPACE: &str = "kube-system";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Interval between reconciles of a component's Service, which follow the members' ports and roles.
const RESYNC: Duration = Duration::from_secs(3);

/// A part of the member that is a pod of its own under kubeadm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    /// The controllers.
    ControllerManager,
    /// The scheduler.
    Scheduler,
    /// The Service proxy.
    Proxy,
    /// Raft and the store.
    Etcd,
}

impl Component {
    const ALL: [Self; 4] = [Self::ControllerManager, Self::Scheduler, Self::Proxy, Self::Etcd];

    /// Returns upstream's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::Proxy => "kube-proxy",
            Self::Etcd => "etcd",
        }
    }

    /// Returns upstream's TCP port for metrics.
    pub fn port(self) -> u16 {
        match self {
            Self::ControllerManager => 10_257,
            Self::Scheduler => 10_259,
            Self::Proxy => 10_249,
            Self::Etcd => 2_381,
        }
    }

    /// Returns the components whose metrics port a Service in `kube-system` leads to. The Service selects the
    /// component's pods, or it has no selector and its user lists the Nodes, as is usual on k3s.
    pub fn targets_of(service: &Service) -> impl Iterator<Item = Self> {
        let is_target = move |component: &Self| {
            let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
            service.metadata.namespace.as_deref() == Some(NAMESPACE)
                && (selector(service).is_none() || component.is_selected_by(service))
                && ports.any(|port| pods::target_port(&Pod::default(), port) == Some(component.port().into()))
        };
        Self::ALL.into_iter().filter(is_target)
    }

    fn is_selected_by(self, service: &Service) -> bool {
        let is_label = |(key, value): (&String, &String)| match key.as_str() {
            "component" | "k8s-app" | "app.kubernetes.io/name" => value == self.name(),
            "tier" => self != Self::Proxy && value == "control-plane",
            _ => false,
        };
        selector(service).is_some_and(|labels| labels.iter().all(is_label))
    }
}

/// Adds a stand-in Pod for each instance of a component that the Service selects, and returns when to look again.
pub(crate) fn add_instances(
    service: &Service,
    cache: &Cache,
    members: &dyn Members,
    to: &mut Vec<Arc<Pod>>,
) -> Requeue {
    let components = Vec::from_iter(Component::targets_of(service));
    if components.is_empty() {
        return Requeue::OnChange;
    }
    let node = |name: &str| cache.get::<Node>(&Key::new("", name));
    to.extend(instances(&components, &members.used_ports(), node));
    Requeue::After(RESYNC)
}

/// A member that is down keeps its last announced ports, so its target fails and does not vanish.
fn instances(components: &[Component], used: &[UsedPort], node: impl Fn(&str) -> Option<Arc<Node>>) -> Vec<Arc<Pod>> {
    // Only these entries are sockets that the member has open. The others are reservations, or another program's.
    let open = used
        .iter()
        .filter(|used| used.user == PortUser::Gateway && used.protocol == "TCP");
    let instance = |used: &UsedPort| {
        let component = components.iter().find(|component| component.port() == used.port)?;
        let node = node(&used.node)?;
        let labels = node.metadata.labels.as_ref();
        let may_lead = labels.is_some_and(|labels| labels.contains_key(CONTROL_PLANE));
        (may_lead || *component == Component::Proxy).then(|| Arc::new(stand_in(&node)))
    };
    open.filter_map(instance).collect()
}

/// Returns a Pod with a Node's identity, addresses and readiness. It has no namespace, which marks it as a Node.
fn stand_in(node: &Node) -> Pod {
    let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let internal = addresses.filter(|address| address.type_ == "InternalIP");
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let ready = conditions.filter(|condition| condition.type_ == "Ready");
    let ready = ready.map(|condition| PodCondition {
        type_: condition.type_.clone(),
        status: condition.status.clone(),
        ..PodCondition::default()
    });
    Pod {
        metadata: ObjectMeta {
            name: node.metadata.name.clone(),
            uid: node.metadata.uid.clone(),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            node_name: node.metadata.name.clone(),
            ..PodSpec::default()
        }),
        status: Some(PodStatus {
            pod_ips: Some(internal.map(|it| PodIP { ip: it.address.clone() }).collect()),
            conditions: Some(ready.collect()),
            ..PodStatus::default()
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::endpoint_slices::plan::pod_reference;
    use crate::fixtures::{node, object};

    #[test]
    fn services_of_monitoring_charts_name_their_component() {
        let targets = |namespace: &str, selector: Value, port: u16| {
            let spec = json!({"selector": selector, "ports": [{"port": 1, "targetPort": port}]});
            let service: Service = object(json!({"metadata": {"namespace": namespace}, "spec": spec}));
            Vec::from_iter(Component::targets_of(&service).map(Component::name))
        };
        let scheduler = json!({"component": "kube-scheduler"});
        assert_eq!(targets(NAMESPACE, scheduler.clone(), 10_259), ["kube-scheduler"]);
        assert_eq!(
            targets(NAMESPACE, json!({"k8s-app": "kube-proxy"}), 10_249),
            ["kube-proxy"]
        );
        assert_eq!(targets(NAMESPACE, Value::Null, 10_257), ["kube-controller-manager"]);
        assert_eq!(targets(NAMESPACE, json!({"component": "etcd"}), 2_381), ["etcd"]);
        for (namespace, selector, port) in [
            ("default", scheduler.clone(), 10_259),
            (NAMESPACE, scheduler, 10_257),
            (NAMESPACE, json!({"component": "kube-scheduler", "app": "mine"}), 10_259),
            (NAMESPACE, json!({"component": "my-scheduler"}), 10_259),
            (NAMESPACE, Value::Null, 2379),
        ] {
            assert!(targets(namespace, selector, port).is_empty(), "{namespace} {port}");
        }
    }

    #[test]
    fn only_members_that_listen_are_endpoints() {
        let used = |number: usize, port, user| UsedPort {
            node: format!("n{number}"),
            port,
            protocol: "TCP",
            user,
        };
        let used = [
            used(1, 10_259, PortUser::Gateway),
            used(1, 10_249, PortUser::Member),
            used(2, 10_259, PortUser::Host),
            used(3, 10_259, PortUser::Gateway),
            used(3, 10_249, PortUser::Gateway),
        ];
        let stored = |name: &str| {
            let mut node = node(name[1..].parse().unwrap(), "z");
            let labels = node.metadata.labels.get_or_insert_default();
            labels.extend((name != "n3").then(|| (CONTROL_PLANE.to_owned(), String::new())));
            Some(Arc::new(node))
        };
        for (component, address) in [(Component::Scheduler, "192.168.0.1"), (Component::Proxy, "192.168.0.3")] {
            let [pod] = <[_; 1]>::try_from(instances(&[component], &used, stored)).unwrap();
            assert_eq!(pods::addresses(&pod).next(), address.parse().ok());
            assert!(pods::is_ready(&pod));
            assert_eq!(pod_reference(&pod).kind.as_deref(), Some("Node"));
        }
    }
}
