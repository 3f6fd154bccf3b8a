//! Tests of the size limits, and of the translation's memory use.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{
    ContainerContext, NodeSettings, PodContext, Sources, admit, container_config, environment, hosts_file,
    sandbox_config, sub_paths,
};

fn pod(spec: &Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": spec})).unwrap()
}

fn many(count: usize, one: impl Fn(usize) -> Value) -> Value {
    (0..count).map(one).collect()
}

/// Translates the pod and its first container, and returns the size of the container's environment and arguments.
/// The ConfigMap `map` has a value of 64 KiB.
fn translate(pod: &Pod) -> Result<usize, SpecError> {
    let node = NodeSettings::new(engenho_features::Features::V1_34);
    let context = PodContext::new(pod, &node);
    let _ = admit(pod, &[], &Node::default(), &node);
    sandbox_config(&context, 0)?;
    hosts_file(&context, &[], "")?;
    let map = serde_json::from_value(json!({"data": {"A": "x".repeat(64 << 10)}})).unwrap();
    let sources = Sources {
        config_maps: BTreeMap::from([("map".to_owned(), Arc::new(map))]),
        ..Sources::default()
    };
    let container = &pods::spec(pod).containers[0];
    let variables = environment(&context, container, &[], &sources)?;
    let mut context = ContainerContext::new(context, container, "image");
    context.volumes.insert("v".to_owned(), PathBuf::from("/v").into());
    for sub in sub_paths(container, &variables)? {
        context.sub_paths.insert(sub.mount, PathBuf::from("/sub"));
    }
    let config = container_config(&context, &variables)?;
    let words = config.command.iter().chain(&config.args).map(String::len);
    Ok(words
        .chain(config.envs.iter().map(|one| one.key.len() + one.value.len()))
        .sum())
}

#[test]
fn repeated_values_are_limited() {
    let from_map = json!({"configMapRef": {"name": "map"}});
    let doubling = many(
        64,
        |n| json!({"name": "A", "value": if n == 0 { "x" } else { "$(A)$(A)" }}),
    );
    let by_key = |n| json!({"name": format!("V{n}"), "valueFrom": {"configMapKeyRef": {"name": "map", "key": "A"}}});
    let table = [
        json!({"env": doubling}),
        json!({"env": many(100, by_key)}),
        json!({"envFrom": many(100, |_| from_map.clone())}),
        json!({"envFrom": [from_map], "args": many(100, |_| json!("$(A)"))}),
        json!({"envFrom": [from_map], "command": ["$(A)".repeat(100_000)]}),
    ];
    for mut container in table {
        container["name"] = json!("c");
        let translated = translate(&pod(&json!({"containers": [container]})));
        assert_eq!(translated, Err(SpecError::ProcessTooLarge(PROCESS_BYTES_MAX)));
    }
    let mount = json!({"name": "v", "mountPath": "/m", "subPathExpr": "$(A)"});
    let container = json!({"name": "c", "envFrom": [from_map], "volumeMounts": [mount]});
    let translated = translate(&pod(&json!({"containers": [container]})));
    assert_eq!(translated, Err(SpecError::LongSubPath("v".to_owned())));
}

#[test]
fn containers_share_the_pods_limit() {
    let container =
        |n| json!({"name": format!("c{n}"), "args": ["$(A)"], "envFrom": [{"configMapRef": {"name": "map"}}]});
    let translated = |count| translate(&pod(&json!({"containers": many(count, container)})));
    assert_eq!(translated(100), Ok((128 << 10) + 1));
    assert_eq!(translated(128), Err(SpecError::ProcessTooLarge(128 << 10)));
}

#[test]
fn pod_with_too_many_parts_is_rejected() {
    let named = |count| {
        many(
            count,
            |n| json!({"name": format!("n{n}"), "mountPath": "/", "conditionType": "c"}),
        )
    };
    let one = |container: Value| json!({"containers": [container]});
    let with = |field: &str, value: Value| json!({"containers": [], field: value});
    let table: [(&str, usize, &dyn Fn(usize) -> Value); 7] = [
        ("containers", CONTAINERS_MAX, &|count| {
            with("initContainers", named(count))
        }),
        ("volumes", VOLUMES_MAX, &|count| with("volumes", named(count))),
        ("volume mounts", MOUNTS_MAX, &|count| {
            one(json!({"name": "c", "volumeMounts": named(count)}))
        }),
        ("sources", PROJECTIONS_MAX, &|count| {
            with(
                "volumes",
                json!([{"name": "v", "projected": {"sources": named(count)}}]),
            )
        }),
        ("ConfigMaps", OBJECTS_MAX, &|count| {
            with("imagePullSecrets", named(count))
        }),
        ("resource names", RESOURCES_MAX, &|count| {
            let limits: BTreeMap<String, &str> = (0..count).map(|n| (format!("a.b/r{n}"), "0")).collect();
            one(json!({"name": "c", "resources": {"limits": limits}}))
        }),
        ("readiness gates", READINESS_GATES_MAX, &|count| {
            with("readinessGates", named(count))
        }),
    ];
    for (what, max, spec) in table {
        assert_eq!(check_size(&pod(&spec(max))), Ok(()), "{what}");
        let message = check_size(&pod(&spec(max + 1))).unwrap_err().message;
        assert!(message.contains(&format!("has {} {what}", max + 1)), "{message}");
    }
}

fn specs() -> impl Strategy<Value = Value> {
    let text = || "(\\$\\([AB]\\)|\\$\\([AB]\\)|[$()xé/]){0,12}";
    let texts = move || prop::collection::vec(text(), 0..6);
    let env = prop::collection::vec(("[AB]", text()), 0..30);
    (env, texts(), texts(), texts(), 0..80_usize, 1..40_usize).prop_map(|(env, args, paths, names, from, containers)| {
        let each = |texts: &[String], one: fn(&String) -> Value| texts.iter().map(one).collect::<Value>();
        let container = json!({
            "name": "c",
            "env": env.iter().map(|(name, value)| json!({"name": name, "value": value})).collect::<Value>(),
            "envFrom": many(from * from / 80, |n| json!({"prefix": "P".repeat(n), "configMapRef": {"name": "map"}})),
            "args": args,
            "volumeMounts": each(&paths[..paths.len() / 4], |path| json!({"name": "v", "mountPath": "/", "subPathExpr": path})),
        });
        json!({
            "containers": many(containers, |_| container.clone()),
            "hostAliases": [{"ip": "192.0.2.1", "hostnames": names}],
            "dnsConfig": {"searches": names, "options": each(&names, |name| json!({"name": name}))},
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn translation_stays_within_the_limits(spec in specs()) {
        let pod = pod(&spec);
        let share = Budget::of(&pod).left();
        let mut translated = Ok(0);
        let peak = allocation_counter::measure(|| translated = translate(&pod)).bytes_max;
        prop_assert!(translated.unwrap_or_default() <= share);
        // A value is held by the environment, whose buffers may be half empty, and by the config.
        prop_assert!(peak <= (4 * share + (512 << 10)) as u64, "{peak} bytes for a share of {share}");
    }
}
