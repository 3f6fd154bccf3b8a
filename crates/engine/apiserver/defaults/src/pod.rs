//! Defaults of pods and pod templates, with their containers and probes.

use serde_json::{Map, json};

use crate::fields::{
    Fields, is_missing, items, object, object_or_insert, set_if_empty, set_if_missing, set_if_zero,
    sync_singular_and_plural, text,
};
use crate::image;
use crate::resources;
use crate::volumes;

/// The container lists that are set when a pod is created.
const INITIAL_CONTAINERS: [&str; 2] = ["containers", "initContainers"];
/// All container lists of a pod.
const CONTAINERS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];
/// All container status lists of a pod.
const STATUSES: [&str; 3] = [
    "containerStatuses",
    "initContainerStatuses",
    "ephemeralContainerStatuses",
];
const PROBES: [&str; 3] = ["livenessProbe", "readinessProbe", "startupProbe"];
const HOOKS: [&str; 2] = ["postStart", "preStop"];

/// Numeric probe fields and their defaults. Zero means unset.
const PROBE_NUMBERS: [(&str, i64); 4] = [
    ("timeoutSeconds", 1),
    ("periodSeconds", 10),
    ("successThreshold", 1),
    ("failureThreshold", 3),
];

/// Applies the defaults of a Pod.
pub(crate) fn pod(object: &mut Fields) {
    pod_with(object, resources::pod_level);
}

/// Like [`pod`], with another defaulting of the pod-level resources.
pub(crate) fn pod_with(object: &mut Fields, pod_level: fn(&mut Fields)) {
    drop_init_container_annotations(object);
    if let Some(spec) = object_or_insert(object, "spec") {
        if let Some(seconds) = spec.get_mut("terminationGracePeriodSeconds")
            && seconds.as_i64().is_some_and(i64::is_negative)
        {
            *seconds = 1.into();
        }
        // These defaults apply only to pods, not to pod templates.
        for list in INITIAL_CONTAINERS {
            items(spec, list).for_each(resources::requests_from_limits);
        }
        pod_level(spec);
        set_if_missing(spec, "enableServiceLinks", true);
        if spec.get("hostNetwork").is_some_and(|on| on == true) {
            for list in INITIAL_CONTAINERS {
                items(spec, list).for_each(host_ports);
            }
        }
        self::spec(spec);
    }
    if let Some(status) = self::object(object, "status") {
        sync_singular_and_plural(
            status,
            "podIP",
            "podIPs",
            |address| json!({"ip": address}),
            |item| item.get("ip")?.as_str(),
        );
        for list in STATUSES {
            for container in items(status, list) {
                resources::round(container, &["allocatedResources"]);
                resources::round_requirements(container);
            }
        }
    }
}

/// Applies the defaults of a PodTemplate.
pub(crate) fn pod_template(object: &mut Fields) {
    template(object);
}

/// Applies the defaults of a workload's `template`.
pub(crate) fn template(owner: &mut Fields) {
    let Some(template) = object(owner, "template") else {
        return;
    };
    drop_init_container_annotations(template);
    if let Some(spec) = object_or_insert(template, "spec") {
        self::spec(spec);
    }
}

/// Drops the annotations that held init containers before they were a field.
fn drop_init_container_annotations(pod: &mut Fields) {
    const KEYS: [&str; 4] = [
        "pod.alpha.kubernetes.io/init-containers",
        "pod.alpha.kubernetes.io/init-container-statuses",
        "pod.beta.kubernetes.io/init-containers",
        "pod.beta.kubernetes.io/init-container-statuses",
    ];
    let Some(metadata) = object(pod, "metadata") else {
        return;
    };
    if let Some(annotations) = object(metadata, "annotations")
        && KEYS.iter().filter_map(|key| annotations.remove(*key)).count() > 0
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
}

/// Defaults `hostPort` to `containerPort`, for pods on the host network.
fn host_ports(container: &mut Fields) {
    for port in items(container, "ports") {
        if let Some(number) = port.get("containerPort").filter(|p| p.is_number()).cloned() {
            set_if_zero(port, "hostPort", number);
        }
    }
}

/// Applies the PodSpec defaults shared by pods and templates.
fn spec(spec: &mut Fields) {
    set_if_empty(spec, "dnsPolicy", "ClusterFirst");
    set_if_empty(spec, "restartPolicy", "Always");
    set_if_empty(spec, "schedulerName", "default-scheduler");
    set_if_missing(spec, "securityContext", Map::new());
    set_if_missing(spec, "terminationGracePeriodSeconds", 30);
    service_account(spec);
    resources::round(spec, &["overhead"]);
    resources::round_requirements(spec);
    items(spec, "volumes").for_each(volumes::volume);
    for list in CONTAINERS {
        items(spec, list).for_each(container);
    }
}

/// Syncs `serviceAccountName` and the deprecated `serviceAccount`. The former wins if both are set.
fn service_account(spec: &mut Fields) {
    const FIELDS: [&str; 2] = ["serviceAccountName", "serviceAccount"];
    let readable = FIELDS
        .iter()
        .all(|field| is_missing(spec, field) || spec.get(*field).is_some_and(|v| v.is_string()));
    let name = FIELDS
        .map(|field| text(spec, field))
        .into_iter()
        .find(|name| !name.is_empty());
    if let Some(name) = name.filter(|_| readable).map(str::to_owned) {
        for field in FIELDS {
            spec.insert(field.to_owned(), name.as_str().into());
        }
    }
}

fn container(container: &mut Fields) {
    let policy = image::pull_policy(text(container, "image"));
    set_if_empty(container, "imagePullPolicy", policy);
    set_if_empty(container, "terminationMessagePath", "/dev/termination-log");
    set_if_empty(container, "terminationMessagePolicy", "File");
    resources::round_requirements(container);
    for port in items(container, "ports") {
        set_if_empty(port, "protocol", "TCP");
    }
    for variable in items(container, "env") {
        if let Some(source) = object(variable, "valueFrom") {
            field_references(source);
        }
    }
    for name in PROBES {
        if let Some(probe) = object(container, name) {
            self::probe(probe);
        }
    }
    for hook in HOOKS {
        if let Some(hook) = object(container, "lifecycle").and_then(|lifecycle| object(lifecycle, hook)) {
            http_get(hook);
        }
    }
}

/// Applies the defaults of `fieldRef` and `resourceFieldRef`.
pub(crate) fn field_references(source: &mut Fields) {
    if let Some(reference) = object(source, "fieldRef") {
        set_if_empty(reference, "apiVersion", "v1");
    }
    if let Some(reference) = object(source, "resourceFieldRef") {
        set_if_missing(reference, "divisor", "0");
    }
}

fn probe(probe: &mut Fields) {
    for (field, value) in PROBE_NUMBERS {
        set_if_zero(probe, field, value);
    }
    http_get(probe);
    if let Some(call) = object(probe, "grpc") {
        set_if_missing(call, "service", "");
    }
}

fn http_get(handler: &mut Fields) {
    if let Some(request) = object(handler, "httpGet") {
        set_if_empty(request, "path", "/");
        set_if_empty(request, "scheme", "HTTP");
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn pod(spec: Value) -> Value {
        let mut object = json!({"spec": spec});
        V1_34.apply("", "v1", "pods", &mut object);
        object["spec"].take()
    }

    #[test]
    fn minimal_pod_gets_defaults() {
        let spec = pod(json!({"containers": [{"name": "c", "image": "a:1"}]}));
        let container = json!({
            "name": "c", "image": "a:1", "imagePullPolicy": "IfNotPresent",
            "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
        });
        let expected = json!({
            "containers": [container], "dnsPolicy": "ClusterFirst", "restartPolicy": "Always",
            "schedulerName": "default-scheduler", "securityContext": {}, "terminationGracePeriodSeconds": 30,
            "enableServiceLinks": true,
        });
        assert_eq!(spec, expected);
    }

    #[test]
    fn explicit_values_are_kept() {
        let written = json!({
            "dnsPolicy": "None", "restartPolicy": "Never", "schedulerName": "s", "enableServiceLinks": false,
            "securityContext": {"runAsUser": 0}, "terminationGracePeriodSeconds": 0,
        });
        assert_eq!(pod(written.clone()), written);
    }

    #[test]
    fn requests_and_host_ports_are_defaulted_in_pods_but_not_templates() {
        let spec = json!({"hostNetwork": true, "containers": [{
            "resources": {"limits": {"cpu": "2000m"}}, "ports": [{"containerPort": 80}],
        }]});
        let of_pod = pod(spec.clone());
        let (container, port) = (
            &of_pod["containers"][0],
            json!({"containerPort": 80, "hostPort": 80, "protocol": "TCP"}),
        );
        assert_eq!(
            container["resources"],
            json!({"limits": {"cpu": "2"}, "requests": {"cpu": "2"}})
        );
        assert_eq!(container["ports"], json!([port]));

        let mut template = json!({"template": {"spec": spec}});
        V1_34.apply("", "v1", "podtemplates", &mut template);
        let spec = &template["template"]["spec"];
        assert_eq!(spec["containers"][0]["resources"], json!({"limits": {"cpu": "2"}}));
        assert_eq!(
            spec["containers"][0]["ports"],
            json!([{"containerPort": 80, "protocol": "TCP"}])
        );
        assert!(spec.get("enableServiceLinks").is_none());
    }

    #[test]
    fn probe_hook_and_field_ref_defaults_are_applied() {
        let spec = pod(json!({"initContainers": [{
            "livenessProbe": {"httpGet": {"port": 1}, "periodSeconds": 0, "timeoutSeconds": 7},
            "startupProbe": {"grpc": {"port": 1}},
            "lifecycle": {"preStop": {"httpGet": {"port": 1, "path": "x"}}},
            "env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "p"}}},
                    {"name": "B", "valueFrom": {"resourceFieldRef": {"resource": "r"}}}],
        }]}));
        let container = &spec["initContainers"][0];
        let numbers = |timeout: i64| json!({"timeoutSeconds": timeout, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3});
        let mut liveness = numbers(7);
        liveness["httpGet"] = json!({"port": 1, "path": "/", "scheme": "HTTP"});
        let mut startup = numbers(1);
        startup["grpc"] = json!({"port": 1, "service": ""});
        assert_eq!(
            (&container["livenessProbe"], &container["startupProbe"]),
            (&liveness, &startup)
        );
        let hook = json!({"port": 1, "path": "x", "scheme": "HTTP"});
        assert_eq!(container["lifecycle"]["preStop"]["httpGet"], hook);
        assert_eq!(container["env"][0]["valueFrom"]["fieldRef"]["apiVersion"], "v1");
        assert_eq!(container["env"][1]["valueFrom"]["resourceFieldRef"]["divisor"], "0");
    }

    #[test]
    fn status_ips_are_synced_and_quantities_rounded() {
        let container = json!({"allocatedResources": {"cpu": "1000m"}, "resources": {"requests": {"cpu": "1000m"}}});
        let mut object = json!({"status": {"podIP": "192.0.2.1", "containerStatuses": [container]}});
        V1_34.apply("", "v1", "pods", &mut object);
        let container = json!({"allocatedResources": {"cpu": "1"}, "resources": {"requests": {"cpu": "1"}}});
        let expected = json!({
            "podIP": "192.0.2.1", "podIPs": [{"ip": "192.0.2.1"}], "containerStatuses": [container],
        });
        assert_eq!(object["status"], expected);
    }

    #[test]
    fn service_account_fields_are_synced() {
        for given in [
            json!({"serviceAccount": "a"}),
            json!({"serviceAccountName": "a", "serviceAccount": "b"}),
        ] {
            let spec = pod(given);
            assert_eq!(
                (&spec["serviceAccountName"], &spec["serviceAccount"]),
                (&json!("a"), &json!("a"))
            );
        }
        assert_eq!(
            pod(json!({"serviceAccountName": 1, "serviceAccount": "b"}))["serviceAccountName"],
            1
        );
    }
}
