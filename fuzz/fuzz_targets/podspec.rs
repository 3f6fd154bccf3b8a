//! Fuzzes the kubelet's translation of a pod spec. A container's environment and arguments stay within the limits.
#![no_main]

use std::path::PathBuf;
use std::sync::Arc;

use engenho_fuzz::seed_corpus;
use engenho_podspec::{
    ContainerContext, NodeSettings, POD_PROCESS_BYTES_MAX, PROCESS_BYTES_MAX, PodContext, Sources, admit, cgroups,
    check_size, container_config, environment, hosts_file, sandbox_config, sub_paths,
};
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

const SEEDS: [&str; 2] = [
    r#"{"containers":[{"name":"c","args":["$(A)$(B)"],"envFrom":[{"prefix":"P","configMapRef":{"name":"m"}}],
"env":[{"name":"A","value":"$(PA)$(PA)"},{"name":"A","value":"$(A)$$(A)$(A)"},
{"name":"B","valueFrom":{"resourceFieldRef":{"resource":"limits.cpu","divisor":"1m"}}}],
"resources":{"limits":{"cpu":"1","memory":"1Gi"}},"volumeMounts":[{"name":"v","mountPath":"/m","subPathExpr":"$(B)"}]}]}"#,
    r#"{"hostname":"h","subdomain":"s","hostAliases":[{"ip":"192.0.2.1","hostnames":["a"]}],
"dnsConfig":{"searches":["a"],"options":[{"name":"ndots","value":"1"}]},"securityContext":{"fsGroup":1},
"initContainers":[{"name":"i","restartPolicy":"Always"}],
"containers":[{"name":"c","ports":[{"containerPort":80,"hostPort":80}]}]}"#,
];

fuzz_target!(
    init: seed_corpus(SEEDS.iter().map(|seed| seed.as_bytes().to_vec())),
    |bytes: &[u8]| {
        let Ok(spec) = serde_json::from_slice::<Value>(bytes) else { return };
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec});
        let Ok(pod) = serde_json::from_value(pod) else { return };
        let node = NodeSettings::new(engenho_features::Features::V1_34);
        let context = PodContext::new(&pod, &node);
        let Some(spec) = context.pod.spec.as_ref().filter(|_| check_size(&pod).is_ok()) else { return };
        let _ = admit(&pod, &[], &Default::default(), &node);
        let _ = cgroups::pod_values(&pod, &node);
        let _ = sandbox_config(&context, 0);
        let _ = hosts_file(&context, &[], "");
        let mut sources = Sources::default();
        let map = serde_json::from_value(json!({"data": {"A": "x".repeat(4096)}})).expect("a ConfigMap");
        sources.config_maps.insert("m".to_owned(), Arc::new(map));
        let mut total = 0;
        for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
            let Ok(variables) = environment(&context, container, &[], &sources) else { continue };
            let Ok(paths) = sub_paths(container, &variables) else { continue };
            let mut context = ContainerContext::new(context, container, "image");
            context.volumes.insert("v".to_owned(), PathBuf::from("/v").into());
            for sub in paths {
                assert!(!sub.path.starts_with('/') && sub.path.split('/').all(|part| part != ".."));
                context.sub_paths.insert(sub.mount, PathBuf::from("/sub"));
            }
            let Ok(config) = container_config(&context, &variables) else { continue };
            let words = config.command.iter().chain(&config.args).map(String::len);
            let size: usize = words.chain(config.envs.iter().map(|one| one.key.len() + one.value.len())).sum();
            assert!(size <= PROCESS_BYTES_MAX);
            total += size;
        }
        assert!(total <= POD_PROCESS_BYTES_MAX);
    }
);
