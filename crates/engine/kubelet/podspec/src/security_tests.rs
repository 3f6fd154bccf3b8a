//! Tests of container security contexts.

use engenho_cri::v1::security_profile::ProfileType;
use engenho_cri::v1::{NamespaceMode, SecurityProfile};
use serde_json::{Value, json};

use super::*;
use crate::context::IdRange;
use crate::settings::NodeSettings;

fn pod(spec: Value, security: Value) -> Pod {
    let mut spec = spec;
    spec["containers"] = json!([{"name": "c", "securityContext": security}]);
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec})).unwrap()
}

fn made(pod: &Pod, user: &ImageUser) -> LinuxContainerSecurityContext {
    let node = NodeSettings {
        masked_paths: vec!["/sys/devices/system/cpu/cpu0/thermal_throttle".to_owned()],
        ..NodeSettings::new(engenho_features::Features::V1_34)
    };
    let mut context = PodContext::new(pod, &node);
    context.groups = &[77];
    context.ids = Some(IdRange {
        first: 65_536,
        length: 65_536,
    });
    security_context(&context, &pods::spec(pod).containers[0], user).unwrap()
}

#[test]
fn container_security_context_overrides_the_pods() {
    let shared = json!({"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000, "supplementalGroups": [4000],
        "seLinuxOptions": {"level": "s0:c1"}, "seccompProfile": {"type": "RuntimeDefault"},
        "supplementalGroupsPolicy": "Strict"});
    let own = json!({"runAsUser": 1001, "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false,
        "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]},
        "seccompProfile": {"type": "Localhost", "localhostProfile": "a.json"}});
    let made = made(
        &pod(json!({"securityContext": shared}), own),
        &ImageUser::Name("web".to_owned()),
    );
    assert_eq!(
        (made.run_as_user.unwrap().value, made.run_as_group.unwrap().value),
        (1001, 2000)
    );
    assert_eq!(
        (made.run_as_username.as_str(), made.supplemental_groups.as_slice()),
        ("", &[3000, 4000, 77][..])
    );
    assert_eq!(made.supplemental_groups_policy, SupplementalGroupsPolicy::Strict as i32);
    assert!(made.readonly_rootfs && made.no_new_privs && !made.privileged);
    let capabilities = made.capabilities.unwrap();
    assert_eq!(
        (capabilities.add_capabilities, capabilities.drop_capabilities),
        (vec!["NET_ADMIN".to_owned()], vec!["ALL".to_owned()])
    );
    assert_eq!(made.selinux_options.unwrap().level, "s0:c1");
    assert_eq!(made.masked_paths.len(), 13);
    let profile = SecurityProfile {
        profile_type: ProfileType::Localhost as i32,
        localhost_ref: "/var/lib/kubelet/seccomp/a.json".to_owned(),
    };
    assert_eq!(made.seccomp, Some(profile));
}

#[test]
fn user_defaults_to_the_image_user() {
    let pod = pod(json!({}), json!({"procMount": "Unmasked"}));
    let named = made(&pod, &ImageUser::Name("web".to_owned()));
    assert_eq!((named.run_as_user, named.run_as_username.as_str()), (None, "web"));
    assert!(named.masked_paths.is_empty() && named.readonly_paths.is_empty() && !named.no_new_privs);
    assert_eq!(named.seccomp.unwrap().profile_type, ProfileType::Unconfined as i32);
    assert_eq!(made(&pod, &ImageUser::Id(7)).run_as_user.unwrap().value, 7);
}

#[test]
fn namespace_modes_follow_the_pod_spec() {
    let modes = |spec: Value| {
        let options = made(&pod(spec, json!({})), &ImageUser::Id(0))
            .namespace_options
            .unwrap();
        let users = options.userns_options.clone().unwrap();
        let modes = [options.network(), options.pid(), options.ipc(), users.mode()];
        (
            modes,
            users
                .uids
                .first()
                .map(|ids| (ids.container_id, ids.host_id, ids.length)),
        )
    };
    use NamespaceMode::{Container, Node, Pod};
    assert_eq!(modes(json!({})), ([Pod, Container, Pod, Node], None));
    let host = json!({"hostNetwork": true, "hostPID": true, "hostIPC": true, "shareProcessNamespace": true});
    assert_eq!(modes(host), ([Node, Node, Node, Node], None));
    let own = json!({"hostUsers": false, "shareProcessNamespace": true});
    assert_eq!(modes(own), ([Pod, Pod, Pod, Pod], Some((0, 65_536, 65_536))));
}

#[test]
fn apparmor_profile_comes_from_container_then_annotation_then_pod() {
    let profile = |annotation: Option<&str>, shared: Value, own: Value| {
        let spec = json!({"securityContext": {"appArmorProfile": shared}});
        let mut pod = pod(spec, json!({"appArmorProfile": own}));
        let key = "container.apparmor.security.beta.kubernetes.io/c".to_owned();
        pod.metadata.annotations = annotation.map(|value| [(key, value.to_owned())].into());
        let made = made(&pod, &ImageUser::Id(0));
        let old = made.apparmor_profile;
        (made.apparmor.map(|one| (one.profile_type, one.localhost_ref)), old)
    };
    let local = json!({"type": "Localhost", "localhostProfile": "web"});
    let (none, default) = (json!(null), json!({"type": "RuntimeDefault"}));
    let expected = |kind: ProfileType, name: &str, old: &str| (Some((kind as i32, name.to_owned())), old.to_owned());
    assert_eq!(profile(None, none.clone(), none.clone()), (None, String::new()));
    let runtime = expected(ProfileType::RuntimeDefault, "", "runtime/default");
    assert_eq!(profile(None, default.clone(), none.clone()), runtime);
    let web = expected(ProfileType::Localhost, "web", "localhost/web");
    assert_eq!(profile(Some("unconfined"), default.clone(), local), web);
    assert_eq!(profile(Some("localhost/web"), default, none), web);
}

#[test]
fn run_as_non_root_rejects_root_and_unverifiable_users() {
    let verified = |shared: Value, own: Value, user: ImageUser| {
        let pod = pod(json!({"securityContext": shared}), own);
        verify_non_root(&pod, &pods::spec(&pod).containers[0], &user).map_err(|error| error.to_string())
    };
    let must = json!({"runAsNonRoot": true});
    let place = "(pod: \"p_ns(u)\", container: c)";
    assert_eq!(verified(must.clone(), json!({}), ImageUser::Id(5)), Ok(()));
    assert_eq!(
        verified(must.clone(), json!({"runAsUser": 5}), ImageUser::Id(0)),
        Ok(())
    );
    assert_eq!(
        verified(must.clone(), json!({"runAsNonRoot": false}), ImageUser::Id(0)),
        Ok(())
    );
    let table = [
        (
            json!({"runAsUser": 0}),
            ImageUser::Id(5),
            "container's runAsUser breaks non-root policy",
        ),
        (
            json!({}),
            ImageUser::Id(0),
            "container has runAsNonRoot and image will run as root",
        ),
        (
            json!({}),
            ImageUser::Name("web".to_owned()),
            "container has runAsNonRoot and image has non-numeric user (web), cannot verify user is non-root",
        ),
        (
            json!({}),
            ImageUser::Id(-1),
            "container has runAsNonRoot and image has an invalid user id (-1). (Must be 1-(2147483647)): must be \
             between 0 and 2147483647, inclusive",
        ),
    ];
    for (own, user, expected) in table {
        assert_eq!(verified(must.clone(), own, user), Err(format!("{expected} {place}")));
    }
}
