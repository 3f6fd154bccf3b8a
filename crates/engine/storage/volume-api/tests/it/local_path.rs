//! The location of local-path volumes.

use std::collections::{BTreeMap, BTreeSet};

use engenho_volume_api::local_path::{
    Config, DEFAULT_ROOT, MICROK8S, PROVISIONER, RANCHER, Root, RootError, expand_pattern,
};
use proptest::prelude::*;
use serde_json::{Value, from_value, json};

const OTHERS: &str = "DEFAULT_PATH_FOR_NON_LISTED_NODES";

fn config(key: &str, text: &str) -> Config {
    Config::parse("kube-system", &BTreeMap::from([(key.to_owned(), text.to_owned())]))
}

fn choose(provisioner: &str, parameters: &Value, json: &Value, node: &str, seed: &str) -> Result<Root, RootError> {
    let class = json!({"metadata": {"name": "fast"}, "provisioner": provisioner, "parameters": parameters});
    let config = config("config.json", &json.to_string());
    Root::choose(&from_value(class).unwrap(), Some(&config), node, seed)
}

fn expand(pattern: &str, folder: &str, is_unsafe: bool) -> Result<String, String> {
    let claim = json!({"namespace": "shop", "name": "db", "annotations": {"folder": folder}});
    expand_pattern(pattern, "pvc-1", &from_value(claim).unwrap(), is_unsafe)
}

#[test]
fn root_follows_the_class_and_the_configuration() {
    let nodes = json!({"NodePathMap": [
        {"node": OTHERS, "paths": ["/var/lib/rancher/k3s/storage"]},
        {"node": "big", "paths": ["/mnt//ssd/"]},
        {"node": "none", "paths": []},
    ]});
    let classes = |name: &str| json!({"storageClassConfigs": {name: {"sharedFileSystemPath": "/nas"}}});
    let (plain, at) = (json!({}), |path: &str| json!({"nodePath": path}));
    for (provisioner, parameters, json, node, expected) in [
        (RANCHER, &plain, &nodes, "big", Ok("/mnt/ssd")),
        (PROVISIONER, &plain, &nodes, "big", Ok("/mnt/ssd")),
        (RANCHER, &plain, &nodes, "other", Ok(DEFAULT_ROOT)),
        (RANCHER, &plain, &nodes, "none", Err(true)),
        (RANCHER, &at("/mnt/ssd"), &nodes, "big", Ok("/mnt/ssd")),
        (RANCHER, &at("/mnt/ssd"), &nodes, "other", Err(true)),
        (RANCHER, &at("/unlisted"), &nodes, "other", Ok("/unlisted")),
        (PROVISIONER, &at("/own"), &plain, "big", Ok("/own")),
        (RANCHER, &json!({"color": "red"}), &classes("fast"), "", Ok("/nas")),
        (RANCHER, &plain, &classes("slow"), "big", Err(false)),
        (PROVISIONER, &plain, &classes("slow"), "big", Ok(DEFAULT_ROOT)),
        (RANCHER, &plain, &plain, "big", Err(false)),
        (MICROK8S, &json!({"pvDir": "/ssd"}), &nodes, "big", Ok("/ssd")),
        (
            MICROK8S,
            &json!({"pvDir": "/var/snap/microk8s/x"}),
            &nodes,
            "big",
            Ok(DEFAULT_ROOT),
        ),
    ] {
        let root = choose(provisioner, parameters, json, node, "");
        let found = root.as_ref().map(|root| root.path.as_str());
        let found = found.map_err(|error| error.is_node_specific);
        assert_eq!(found, expected, "{provisioner} {parameters} {json} {node}");
    }
}

#[test]
fn volumes_spread_over_a_nodes_paths() {
    let json = json!({"nodePathMap": [{"node": OTHERS, "paths": ["/a", "/b"]}]});
    let paths = ["0", "1", "2"].map(|seed| choose(RANCHER, &json!({}), &json, "n1", seed).unwrap().path);
    assert_eq!(BTreeSet::from(paths).len(), 2);
}

#[test]
fn system_directories_are_refused() {
    for path in [
        "/",
        "data",
        "/etc/cron.d",
        "/mnt/../etc",
        "//var/lib/./engenho/x",
        "/srv/member/addons",
    ] {
        let json = json!({"sharedFileSystemPath": path}).to_string();
        assert!(config("config.json", &json).error().is_some(), "{path}");
    }
    let json = json!({"sharedFileSystemPath": DEFAULT_ROOT});
    assert_eq!(config("config.json", &format!("{json} }}")).error(), None);
}

#[test]
fn only_changed_scripts_are_reported() {
    for (key, text, is_own) in [
        (
            "setup",
            "#!/bin/sh\nset -eu\nmkdir -m 0777 -p \"${VOL_DIR}\"\nchmod 700 \"${VOL_DIR}/..\"",
            false,
        ),
        ("setup", "mkdir -m 0777 -p \"$VOL_DIR\"\nchown 1000 \"$VOL_DIR\"", true),
        (
            "teardown",
            "do\n  absolutePath=$OPTARG\ndone\r\nrm  -rf ${absolutePath}",
            false,
        ),
        ("teardown", "#!/bin/sh\n# rm -rf \"$VOL_DIR\"", true),
        ("teardown", "mv \"$VOL_DIR\" /archive", true),
        (
            "helperPod.yaml",
            "spec:\n  containers:\n  - {name: helper-pod, image: mirror/busybox}",
            false,
        ),
        ("helperPod.yaml", "spec:\n  volumes: []", true),
    ] {
        assert_eq!(config(key, text).ignored() == [key], is_own, "{text}");
    }
    assert!(config("config.json", r#"{"teardownCommand": "/keep"}"#).has_own_teardown());
}

#[test]
fn patterns_expand_to_a_directory_of_the_claim() {
    for (pattern, is_unsafe, expected) in [
        ("{{ .PVC.Namespace }}/{{.PVC.Name}}/", false, Some("/shop/db")),
        ("{{ .PVC.Name -}} - {{- .PVName }}", false, Some("/db-pvc-1")),
        (
            "shop/db/{{ index .PVC.Annotations \"folder\" }}",
            false,
            Some("/shop/db/x"),
        ),
        ("{{ .PVC.Annotations.folder }}", false, None),
        ("{{ .PVC.Annotations.folder }}", true, Some("/x")),
        ("{{ .PVC.Labels.missing }}", true, None),
        ("../{{ .PVName }}", true, None),
        ("{{ .PVName | printf }}", true, None),
        ("", true, None),
    ] {
        let path = expand(pattern, "x", is_unsafe);
        assert_eq!(path.ok().as_deref(), expected, "{pattern}");
    }
}

proptest! {
    #[test]
    fn pattern_never_leaves_the_root(pattern in r"([a./ -]|\{\{|\}\}|\{\{ \.PVName \}\}){0,8}", folder in "[a./]{0,4}") {
        if let Ok(path) = expand(&pattern, &folder, true) {
            prop_assert!(path.split('/').skip(1).all(|part| !matches!(part, "" | "." | "..")));
        }
        if let Ok(path) = expand("a/{{ .PVC.Annotations.folder }}", &folder, true) {
            prop_assert_eq!(path.split('/').count(), 3);
        }
    }

    #[test]
    fn accepted_path_is_normal_and_outside_etc(path in r"(/|\.|etc|a){0,8}", noise in ".{0,20}") {
        let json = json!({"nodePathMap": [{"node": "n", "paths": [path]}]});
        for path in config("config.json", &format!("{json}{noise}")).paths() {
            prop_assert!(path.starts_with('/') && !format!("{path}/").starts_with("/etc/"), "{}", path);
            prop_assert!(path.split('/').skip(1).all(|part| !matches!(part, "" | "." | "..")));
        }
        prop_assert!(config("config.json", &noise).error().is_some());
    }
}
