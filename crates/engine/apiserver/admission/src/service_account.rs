//! The ServiceAccount admission plugin: sets and checks a pod's service account, mounts its token, and enforces its
//! mountable secrets.

use std::sync::{Arc, LazyLock};

use engenho_apimachinery::json::{ensure_array, items, items_mut, set, text};
use serde_json::{Value, json};

use crate::meta::annotation;
use crate::pod::{is_mirror, projections, service_account, uses_secrets, volumes};
use crate::{AdmissionError, Lookup, Operation, Outcome, Request};

/// The service account of pods that specify none.
const DEFAULT: &str = "default";
/// Name prefix of the projected token volume.
const VOLUME_PREFIX: &str = "kube-api-access-";
/// Mount path of the token volume.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Requested token lifetime. The odd value, one hour and 7 seconds, marks a token as injected by this plugin.
const TOKEN_SECONDS: i64 = 3607;
/// The annotation that restricts a service account's pods to the Secrets it lists.
const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

pub(crate) fn mutate<L: Lookup>(
    request: &Request<'_>,
    pod: &mut Value,
    lookup: &L,
    random_suffix: &mut dyn FnMut() -> String,
) -> Outcome<L::Error> {
    if !request.creates("", "pods") || !pod["spec"].is_object() {
        return Ok(());
    }
    // A mirror pod must stay identical to the kubelet's static pod.
    if is_mirror(pod) {
        return check_mirror(pod);
    }
    let name = match service_account(pod) {
        "" => DEFAULT,
        given => given,
    }
    .to_owned();
    let account = find(request, &name, lookup)?;
    let spec = &mut pod["spec"];
    // The deprecated field mirrors `serviceAccountName`.
    set(spec, "serviceAccountName", name.as_str());
    set(spec, "serviceAccount", name.as_str());
    if mounts_token(&account, spec) {
        mount_token(spec, random_suffix);
    }
    let pull_secrets = items(&account["imagePullSecrets"]);
    if items(&spec["imagePullSecrets"]).is_empty() && !pull_secrets.is_empty() {
        let names = pull_secrets.iter().map(|secret| json!({"name": text(&secret["name"])}));
        set(spec, "imagePullSecrets", names.collect::<Vec<Value>>());
    }
    check_secrets(&account, pod)
}

pub(crate) fn validate<L: Lookup>(request: &Request<'_>, pod: &Value, lookup: &L) -> Outcome<L::Error> {
    if !request.concerns("", "pods") {
        return Ok(());
    }
    match (request.operation, request.subresource) {
        (Operation::Create, "") if is_mirror(pod) => check_mirror(pod),
        (Operation::Create, "") => {
            let name = service_account(pod);
            if name.is_empty() {
                return Err(AdmissionError::forbidden(format!(
                    "no service account specified for pod {}/{}",
                    request.namespace,
                    crate::meta::name(pod)
                )));
            }
            check_secrets(&*find(request, name, lookup)?, pod)
        }
        (Operation::Update, "ephemeralcontainers") => {
            let account = find(request, service_account(pod), lookup)?;
            if !is_enforced(&account) {
                return Ok(());
            }
            check_environments(&account, &pod["spec"]["ephemeralContainers"], "ephemeral container")
        }
        _ => Ok(()),
    }
}

fn find<L: Lookup>(request: &Request<'_>, name: &str, lookup: &L) -> Result<Arc<Value>, AdmissionError<L::Error>> {
    let namespace = request.namespace;
    lookup
        .get_shared("", "serviceaccounts", namespace, name)?
        .ok_or_else(|| {
            AdmissionError::forbidden(format!(
                "error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"
            ))
        })
}

fn check_mirror<E>(pod: &Value) -> Outcome<E> {
    let rejection = if !service_account(pod).is_empty() {
        "a mirror pod may not reference service accounts"
    } else if uses_secrets(pod) {
        "a mirror pod may not reference secrets"
    } else if projections(pod).any(|source| !source["serviceAccountToken"].is_null()) {
        "a mirror pod may not use ServiceAccountToken volume projections"
    } else {
        return Ok(());
    };
    Err(AdmissionError::forbidden(rejection))
}

/// Returns the effective `automountServiceAccountToken`. The pod's setting overrides the service account's.
fn mounts_token(account: &Value, spec: &Value) -> bool {
    let automount = |value: &Value| value["automountServiceAccountToken"].as_bool();
    automount(spec).or_else(|| automount(account)).unwrap_or(true)
}

fn mount_token(spec: &mut Value, random_suffix: &mut dyn FnMut() -> String) {
    let existing = items(&spec["volumes"])
        .iter()
        .map(|volume| text(&volume["name"]))
        .find(|name| name.starts_with(VOLUME_PREFIX))
        .map(str::to_owned);
    let has_volume = existing.is_some();
    let name = existing.unwrap_or_else(|| format!("{VOLUME_PREFIX}{}", random_suffix()));
    let mut is_mounted = false;
    for containers in ["initContainers", "containers"] {
        for container in items_mut(spec, containers) {
            let mounts = items(&container["volumeMounts"]);
            if mounts.iter().any(|mount| text(&mount["mountPath"]) == MOUNT_PATH) {
                continue;
            }
            if let Some(mounts) = ensure_array(container, "volumeMounts") {
                mounts.push(json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH}));
                is_mounted = true;
            }
        }
    }
    if is_mounted
        && !has_volume
        && let Some(volumes) = ensure_array(spec, "volumes")
    {
        static PROJECTED: LazyLock<Value> = LazyLock::new(token_volume);
        volumes.push(Value::from_iter([
            ("name", Value::from(name)),
            ("projected", PROJECTED.clone()),
        ]));
    }
}

/// Returns the projected volume with the token, the cluster's CA certificate and the namespace.
fn token_volume() -> Value {
    let namespace = json!({"apiVersion": "v1", "fieldPath": "metadata.namespace"});
    json!({
        "defaultMode": 0o644,
        "sources": [
            {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": namespace}]}},
        ],
    })
}

/// Returns true if the annotation has a value that Go's `strconv.ParseBool` reads as true.
fn is_enforced(account: &Value) -> bool {
    matches!(
        annotation(account, ENFORCE),
        Some("1" | "t" | "T" | "true" | "TRUE" | "True")
    )
}

fn lists(account: &Value, field: &str, name: &str) -> bool {
    items(&account[field])
        .iter()
        .any(|reference| text(&reference["name"]) == name)
}

fn check_secrets<E>(account: &Value, pod: &Value) -> Outcome<E> {
    if !is_enforced(account) {
        return Ok(());
    }
    let account_name = crate::meta::name(account);
    for volume in volumes(pod).iter().filter(|volume| !volume["secret"].is_null()) {
        let secret = text(&volume["secret"]["secretName"]);
        if !lists(account, "secrets", secret) {
            return Err(AdmissionError::forbidden(format!(
                "volume with secret.secretName=\"{secret}\" is not allowed because service account {account_name} \
                 does not reference that secret"
            )));
        }
    }
    check_environments(account, &pod["spec"]["initContainers"], "init container")?;
    check_environments(account, &pod["spec"]["containers"], "container")?;
    for (index, reference) in items(&pod["spec"]["imagePullSecrets"]).iter().enumerate() {
        let secret = text(&reference["name"]);
        if !lists(account, "imagePullSecrets", secret) {
            return Err(AdmissionError::forbidden(format!(
                "imagePullSecrets[{index}].name=\"{secret}\" is not allowed because service account {account_name} \
                 does not reference that imagePullSecret"
            )));
        }
    }
    Ok(())
}

fn check_environments<E>(account: &Value, containers: &Value, what: &str) -> Outcome<E> {
    let reject = |container: &Value, source: String, secret: &str| {
        Err(AdmissionError::forbidden(format!(
            "{what} {} with {source} referencing secret.secretName=\"{secret}\" is not allowed because service \
             account {} does not reference that secret",
            text(&container["name"]),
            crate::meta::name(account)
        )))
    };
    for container in items(containers) {
        for variable in items(&container["env"]) {
            let reference = &variable["valueFrom"]["secretKeyRef"];
            let secret = text(&reference["name"]);
            if !reference.is_null() && !lists(account, "secrets", secret) {
                return reject(container, format!("envVar {}", text(&variable["name"])), secret);
            }
        }
        for source in items(&container["envFrom"]) {
            let reference = &source["secretRef"];
            let secret = text(&reference["name"]);
            if !reference.is_null() && !lists(account, "secrets", secret) {
                return reject(container, "envFrom".to_owned(), secret);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookup::tests::{FakeStore, pods, rejection};

    fn stored(extra: Value) -> FakeStore {
        let mut bot = json!({"metadata": {"name": "bot", "namespace": "n"}});
        bot.as_object_mut()
            .unwrap()
            .extend(extra.as_object().cloned().unwrap_or_default());
        FakeStore::of(&[
            (
                "",
                "serviceaccounts",
                json!({"metadata": {"name": "default", "namespace": "n"}}),
            ),
            ("", "serviceaccounts", bot),
        ])
    }

    fn admitted(spec: Value, stored: &FakeStore) -> Result<Value, String> {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": spec});
        let request = pods(Operation::Create, "");
        let outcome = mutate(&request, &mut pod, stored, &mut || "abcde".to_owned());
        match rejection(outcome.and_then(|()| validate(&request, &pod, stored))) {
            text if text.is_empty() => Ok(pod["spec"].take()),
            text => Err(text),
        }
    }

    #[test]
    fn pod_gets_default_account_and_token_volume() {
        let spec = admitted(json!({"containers": [{}], "initContainers": [{}]}), &stored(json!({}))).unwrap();
        let mount = json!([{"name": "kube-api-access-abcde", "readOnly": true, "mountPath": MOUNT_PATH}]);
        assert_eq!(spec["containers"][0]["volumeMounts"], mount);
        assert_eq!(spec["initContainers"][0]["volumeMounts"], mount);
        assert_eq!(spec["volumes"][0]["name"], "kube-api-access-abcde");
        assert_eq!(spec["volumes"][0]["projected"]["defaultMode"], 420);
        assert_eq!(
            spec["volumes"][0]["projected"]["sources"].as_array().map(Vec::len),
            Some(3)
        );
        assert_eq!(
            (&spec["serviceAccountName"], &spec["serviceAccount"]),
            (&json!("default"), &json!("default"))
        );
        assert_eq!(spec.get("imagePullSecrets"), None);
    }

    #[test]
    fn automount_setting_of_pod_overrides_account() {
        let unwilling = stored(json!({"automountServiceAccountToken": false}));
        let of = |extra: Value, stored: &FakeStore| {
            let mut spec = json!({"containers": [{}], "serviceAccount": "bot"});
            spec.as_object_mut()
                .unwrap()
                .extend(extra.as_object().cloned().unwrap_or_default());
            let spec = admitted(spec, stored).unwrap();
            assert_eq!(spec["serviceAccountName"], "bot");
            (
                items(&spec["volumes"]).len(),
                items(&spec["containers"][0]["volumeMounts"]).len(),
            )
        };
        assert_eq!(of(json!({}), &unwilling), (0, 0));
        assert_eq!(of(json!({"automountServiceAccountToken": true}), &unwilling), (1, 1));
        assert_eq!(
            of(json!({"automountServiceAccountToken": false}), &stored(json!({}))),
            (0, 0)
        );
        let own_mount = json!({"containers": [{"volumeMounts": [{"name": "v", "mountPath": MOUNT_PATH}]}]});
        assert_eq!(of(own_mount, &stored(json!({}))), (0, 1));
        let own_volume = json!({"volumes": [{"name": "kube-api-access-mine"}]});
        assert_eq!(of(own_volume, &stored(json!({}))), (1, 1));
    }

    #[test]
    fn pull_secrets_come_from_the_account() {
        let stored = stored(json!({"imagePullSecrets": [{"name": "reg"}]}));
        let of = |own: Value| {
            let spec = json!({"containers": [], "serviceAccountName": "bot", "imagePullSecrets": own});
            admitted(spec, &stored).unwrap()["imagePullSecrets"].take()
        };
        assert_eq!(of(Value::Null), json!([{"name": "reg"}]));
        assert_eq!(of(json!([])), json!([{"name": "reg"}]));
        assert_eq!(of(json!([{"name": "mine"}])), json!([{"name": "mine"}]));
    }

    #[test]
    fn missing_service_account_is_rejected() {
        let rejection = admitted(
            json!({"containers": [], "serviceAccountName": "no"}),
            &stored(json!({})),
        );
        let expected = "error looking up service account n/no: serviceaccount \"no\" not found";
        assert_eq!(rejection.unwrap_err(), expected);
    }

    #[test]
    fn enforce_mountable_secrets_rejects_unlisted_secret() {
        let stored = stored(json!({
            "metadata": {"name": "bot", "namespace": "n", "annotations": {ENFORCE: "true"}},
            "secrets": [{"name": "ok"}],
            "imagePullSecrets": [{"name": "reg"}],
        }));
        let key = |secret: &str| json!([{"name": "V", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}}]);
        let because = "is not allowed because service account bot does not reference that";
        let table = [
            (json!({"containers": [{"name": "c", "env": key("ok")}]}), String::new()),
            (
                json!({"volumes": [{"secret": {"secretName": "x"}}]}),
                format!("volume with secret.secretName=\"x\" {because} secret"),
            ),
            (
                json!({"containers": [{"name": "c", "env": key("x")}]}),
                format!("container c with envVar V referencing secret.secretName=\"x\" {because} secret"),
            ),
            (
                json!({"initContainers": [{"name": "c", "envFrom": [{"secretRef": {"name": "x"}}]}]}),
                format!("init container c with envFrom referencing secret.secretName=\"x\" {because} secret"),
            ),
            (
                json!({"imagePullSecrets": [{"name": "reg"}, {"name": "x"}]}),
                format!("imagePullSecrets[1].name=\"x\" {because} imagePullSecret"),
            ),
        ];
        for (mut spec, expected) in table {
            set(&mut spec, "serviceAccountName", "bot");
            assert_eq!(admitted(spec, &stored).err().unwrap_or_default(), expected);
        }
        let spec = json!({"serviceAccountName": "bot", "ephemeralContainers": [{"name": "d", "env": key("x")}]});
        let update = pods(Operation::Update, "ephemeralcontainers");
        let text = rejection(validate(&update, &json!({"spec": spec}), &stored));
        assert_eq!(
            text,
            format!("ephemeral container d with envVar V referencing secret.secretName=\"x\" {because} secret")
        );
    }

    #[test]
    fn mirror_pod_is_not_mutated_and_cannot_use_accounts_or_secrets() {
        let of = |spec: Value| {
            let mut pod = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}, "spec": spec});
            let before = pod.clone();
            let request = pods(Operation::Create, "");
            let text = rejection(mutate(&request, &mut pod, &stored(json!({})), &mut String::new));
            assert_eq!(pod, before);
            assert_eq!(text, rejection(validate(&request, &pod, &stored(json!({})))));
            text
        };
        assert_eq!(of(json!({"containers": [{}]})), "");
        assert_eq!(
            of(json!({"serviceAccountName": "bot"})),
            "a mirror pod may not reference service accounts"
        );
        assert_eq!(
            of(json!({"volumes": [{"secret": {"secretName": "s"}}]})),
            "a mirror pod may not reference secrets"
        );
        assert_eq!(
            of(json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {}}]}}]})),
            "a mirror pod may not use ServiceAccountToken volume projections"
        );
    }
}
