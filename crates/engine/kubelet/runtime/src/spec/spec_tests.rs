//! Tests of OCI spec generation.

use super::*;
use crate::cgroup::devices::{Access, Kind};

fn host() -> Host {
    Host {
        apparmor: crate::apparmor::AppArmor::Off,
        capabilities: capabilities::ALL & !capabilities::bit("SYS_RESOURCE"),
        oom_score_adj_min: Some(0),
        open_files_max: 4096,
        user_namespaces: true,
        nesting: None,
    }
}

#[test]
fn device_filter_is_left_out_only_in_a_user_namespace() {
    let cgroups = Hierarchies::Unified("/c".into());
    let has_filter = |host: Host| !host.device_filter(&cgroups, "/g", &devices::DEFAULT).1.is_empty();
    let nesting = crate::nesting::Nesting::parse("0 100000 65536", "0 100000 65536", "allow");
    assert!(has_filter(host()));
    assert!(!has_filter(Host { nesting, ..host() }));
}

fn made(config: &v1::ContainerConfig, legacy: bool) -> Result<Bundle, SpecError> {
    made_for(config, legacy, None)
}

fn made_for(config: &v1::ContainerConfig, legacy: bool, users: Option<PodUserNamespace>) -> Result<Bundle, SpecError> {
    let image = ImageDefaults {
        cmd: vec!["/bin/run".to_owned()],
        working_dir: "/srv".to_owned(),
        ..Default::default()
    };
    let identity = Identity {
        uid: 7,
        gid: 8,
        groups: vec![8, 9],
        home: "/home/seven".to_owned(),
    };
    let mut binds = vec![
        Bind::new("/run/x/hosts", "/etc/hosts"),
        Bind::new("/run/x/shm", "/dev/shm"),
    ];
    binds.extend(config.mounts.iter().map(|mount| Bind {
        readonly: mount.readonly,
        recursive_readonly: mount.recursive_read_only,
        propagation: mount.propagation(),
        ..Bind::new(&mount.host_path, &mount.container_path)
    }));
    let device = DeviceNode {
        source: "/dev/host-kvm".to_owned(),
        path: "/dev/kvm".to_owned(),
        rule: Rule {
            kind: Kind::Character,
            major: Some(10),
            minor: Some(232),
            access: Access::ALL,
        },
        mode: 0o660,
        uid: 0,
        gid: 107,
    };
    bundle(Input {
        apparmor_profile: None,
        config,
        image: &image,
        identity: &identity,
        host: &host(),
        hostname: "web-0",
        rootfs: Path::new("/run/x/rootfs"),
        namespaces: Namespaces {
            list: vec![("mount", None), ("network", Some("/run/x/net".to_owned()))],
        },
        binds,
        v1_cgroups: if legacy {
            vec![("memory".to_owned(), "/c/memory/g".to_owned())]
        } else {
            Vec::new()
        },
        group: "/pod/g",
        devices: &[device],
        hooks: &[],
        filters: Vec::new(),
        settings: Vec::new(),
        device_program: Vec::new(),
        users,
    })
}

fn destinations(bundle: &Bundle) -> Vec<&str> {
    let mounts = bundle.config["mounts"].as_array().expect("mounts");
    mounts
        .iter()
        .filter_map(|mount| mount["destination"].as_str())
        .collect()
}

#[test]
fn config_json_parses_as_an_oci_spec() {
    for legacy in [false, true] {
        let bundle = made(&v1::ContainerConfig::default(), legacy).expect("a container");
        let spec: oci_spec::runtime::Spec = serde_json::from_value(bundle.config.clone()).expect("a specification");
        let process = spec.process().as_ref().expect("a process");
        assert_eq!(process.user().additional_gids().as_deref(), Some(&[8, 9][..]));
        assert_eq!(process.oom_score_adj(), Some(0));
        assert_eq!(
            spec.linux()
                .as_ref()
                .and_then(|linux| linux.devices().as_ref())
                .map(Vec::len),
            Some(1)
        );
        assert_eq!(bundle.launch.args, ["/bin/run"]);
        assert_eq!(bundle.launch.working_dir, "/srv");
        let bounding = bundle.launch.bounding;
        assert_eq!(bounding, capabilities::bounding(None, false, capabilities::ALL));
    }
}

#[test]
fn mounts_are_ordered_by_depth_and_pod_mounts_win() {
    let mount = |host: &str, container: &str| v1::Mount {
        host_path: host.to_owned(),
        container_path: container.to_owned(),
        ..Default::default()
    };
    let config = v1::ContainerConfig {
        mounts: vec![
            mount("/h/deep", "/data/a/b"),
            mount("/h/data", "/data/"),
            mount("/h/hosts", "/etc//hosts"),
        ],
        ..Default::default()
    };
    let bundle = made(&config, false).expect("a container");
    let all = destinations(&bundle);
    assert_eq!(all[all.len() - 4..], ["/data/", "/dev/shm", "/etc//hosts", "/data/a/b"]);
    let relative = v1::ContainerConfig {
        mounts: vec![mount("/h", "data")],
        ..Default::default()
    };
    assert_eq!(made(&relative, false), Err(SpecError::ContainerPath("data".to_owned())));
}

#[test]
fn host_dev_is_a_late_mount() {
    let mount = |path: &str| v1::Mount {
        host_path: path.to_owned(),
        container_path: path.to_owned(),
        ..Default::default()
    };
    let config = v1::ContainerConfig {
        mounts: vec![mount("/dev/end"), mount("/dev"), mount("/data")],
        ..Default::default()
    };
    let bundle = made(&config, false).expect("a container");
    let late: Vec<&str> = bundle
        .launch
        .late_mounts
        .iter()
        .map(|mount| mount.target.as_str())
        .collect();
    assert_eq!(late, ["/dev", "/dev/shm", "/dev/end"]);
    let early = destinations(&bundle);
    assert!(early.contains(&"/dev") && early.contains(&"/data") && !early.contains(&"/dev/end"));
    let dev = bundle.config["mounts"]
        .as_array()
        .and_then(|all| all.iter().find(|mount| mount["destination"] == "/dev"));
    assert_eq!(dev.expect("a mount")["type"], "tmpfs");
}

#[test]
fn user_namespace_makes_all_binds_late_mounts() {
    let config = v1::ContainerConfig {
        mounts: vec![v1::Mount {
            host_path: "/h".to_owned(),
            container_path: "/sys".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let bundle = made_for(&config, false, Some(PodUserNamespace::default())).expect("a container");
    let late: Vec<(&str, &str)> = bundle
        .launch
        .late_mounts
        .iter()
        .map(|mount| (mount.source.as_str(), mount.target.as_str()))
        .collect();
    let expected = [
        ("/dev/host-kvm", "/dev/kvm"),
        ("/h", "/sys"),
        ("/run/x/hosts", "/etc/hosts"),
        ("/run/x/shm", "/dev/shm"),
    ];
    assert_eq!(late, expected);
    assert_eq!(bundle.config["linux"]["devices"], json!([]));
    assert!(destinations(&bundle).contains(&"/sys") && !destinations(&bundle).contains(&"/etc/hosts"));
}

#[test]
fn only_bidirectional_mounts_make_the_root_shared() {
    let config = |propagation: v1::MountPropagation| v1::ContainerConfig {
        mounts: vec![v1::Mount {
            host_path: "/h".to_owned(),
            container_path: "/m".to_owned(),
            propagation: propagation as i32,
            ..Default::default()
        }],
        ..Default::default()
    };
    let slave = made(&config(v1::MountPropagation::PropagationHostToContainer), false).expect("a container");
    assert_eq!(slave.config["linux"].get("rootfsPropagation"), None);
    assert!(
        slave
            .launch
            .propagation
            .iter()
            .any(|mount| mount.path == "/m" && mount.from_host)
    );
    let shared = made(&config(v1::MountPropagation::PropagationBidirectional), false).expect("a container");
    assert_eq!(shared.config["linux"].get("rootfsPropagation"), None);
    assert!(shared.launch.shared_root && shared.launch.late_mounts[0].target == "/m");
    assert!(shared.launch.propagation.iter().all(|mount| mount.path != "/m"));
}

#[test]
fn privileged_container_has_no_masks_and_all_capabilities() {
    let mut security = v1::LinuxContainerSecurityContext {
        masked_paths: vec!["/proc/kcore".to_owned()],
        no_new_privs: true,
        ..Default::default()
    };
    let config = |security: &v1::LinuxContainerSecurityContext| v1::ContainerConfig {
        linux: Some(v1::LinuxContainerConfig {
            security_context: Some(security.clone()),
            resources: Some(v1::LinuxContainerResources {
                oom_score_adj: -997,
                ..Default::default()
            }),
        }),
        ..Default::default()
    };
    let fenced = made(&config(&security), true).expect("a container");
    assert_eq!(fenced.config["linux"]["maskedPaths"][0], "/proc/kcore");
    assert_eq!(fenced.config["process"]["noNewPrivileges"], true);
    assert_eq!(fenced.config["process"]["oomScoreAdj"], 0);
    security.privileged = true;
    let free = made(&config(&security), true).expect("a container");
    assert_eq!(free.config["linux"]["maskedPaths"], json!([]));
    assert_eq!(free.config["process"]["noNewPrivileges"], false);
    assert_eq!(free.launch.bounding, host().capabilities);
}

fn mounting(mounts: &[(&str, v1::MountPropagation)]) -> v1::ContainerConfig {
    let mounts = mounts.iter().map(|(path, propagation)| v1::Mount {
        host_path: "/h".to_owned(),
        container_path: (*path).to_owned(),
        propagation: *propagation as i32,
        ..Default::default()
    });
    v1::ContainerConfig {
        mounts: mounts.collect(),
        ..Default::default()
    }
}

#[test]
fn slave_mount_is_attached_after_its_parent_became_private() {
    use v1::MountPropagation::{PropagationHostToContainer as Slave, PropagationPrivate as Private};
    let config = mounting(&[("/a/b/c", Private), ("/a/b", Slave), ("/a", Private), ("/ab", Slave)]);
    let late = made(&config, false).expect("a container").launch.late_mounts;
    let late: Vec<String> = late.into_iter().map(|mount| mount.target).collect();
    assert_eq!(late, ["/a/b", "/a/b/c"]);
}

#[test]
fn mount_replaces_the_devices_and_cgroups_at_its_path() {
    let private = v1::MountPropagation::PropagationPrivate;
    let bundle = made(&mounting(&[("/dev/kvm", private), ("/sys/fs/cgroup", private)]), true).expect("a container");
    assert_eq!(bundle.config["linux"]["devices"], json!([]));
    assert!(!destinations(&bundle).contains(&"/sys/fs/cgroup/memory"));
}

#[test]
fn recursive_read_only_mount_must_be_read_only_and_private() {
    for (propagation, readonly, is_valid) in [
        (v1::MountPropagation::PropagationPrivate, true, true),
        (v1::MountPropagation::PropagationPrivate, false, false),
        (v1::MountPropagation::PropagationHostToContainer, true, false),
        (v1::MountPropagation::PropagationBidirectional, true, false),
    ] {
        let mut config = mounting(&[("/m", propagation)]);
        config.mounts[0].readonly = readonly;
        config.mounts[0].recursive_read_only = true;
        assert_eq!(made(&config, false).is_ok(), is_valid, "{propagation:?} {readonly}");
    }
}
