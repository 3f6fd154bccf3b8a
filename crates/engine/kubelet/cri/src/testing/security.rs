//! Conformance checks of the security context: users, capabilities, masked paths and seccomp.

use super::image::{USER, USER_GROUP};
use super::{Case, Pod, security, words};
use crate::v1;

/// Capability bits from `capability.h`.
const CAP_CHOWN: u64 = 1 << 0;
const CAP_NET_ADMIN: u64 = 1 << 12;
const CAP_SYS_ADMIN: u64 = 1 << 21;

pub(super) async fn users(case: Case) {
    let pod = case.pod().await;
    let script = "id -u; id -g; id -G; touch /tmp/mine && echo ok";
    let output_text = pod.run_script("main", script, |config| {
        let security = security(config);
        security.run_as_user = Some(v1::Int64Value { value: 1234 });
        security.run_as_group = Some(v1::Int64Value { value: 3000 });
        security.supplemental_groups = vec![4000, 5000];
    });
    assert_eq!(output_text.await, "1234\n3000\n3000 4000 5000\nok");
    // A user defined in the image gets its groups from the image.
    let output_text = pod.run_script("image-user", "id -u; id -g; id -G", |config| {
        security(config).run_as_user = Some(v1::Int64Value { value: USER.1 });
    });
    assert_eq!(output_text.await, format!("{0}\n{0}\n{0} {USER_GROUP}", USER.1));
}

pub(super) async fn user_by_name(case: Case) {
    let pod = case.pod().await;
    let output_text = pod.run_script("main", "id -u; id -g", |config| {
        security(config).run_as_username = USER.0.into()
    });
    assert_eq!(output_text.await, format!("{0}\n{0}", USER.1));
    let mut config = pod.config("nobody", "true");
    security(&mut config).run_as_username = "no-such-user".into();
    let failed = match pod.create(config).await {
        Ok(id) => case.runtime.start_container(&id).await,
        Err(error) => Err(error),
    };
    assert!(
        failed.is_err(),
        "a container started with a user that is not in the image"
    );
}

/// Returns a field of `/proc/self/status` as seen in a new container.
async fn field(pod: &Pod, name: &str, field: &str, change: impl FnOnce(&mut v1::ContainerConfig)) -> String {
    pod.run_script(name, &format!("grep '^{field}:' /proc/self/status | cut -f 2"), change)
        .await
}

async fn capabilities_with(pod: &Pod, name: &str, change: impl FnOnce(&mut v1::ContainerConfig)) -> u64 {
    u64::from_str_radix(&field(pod, name, "CapEff", change).await, 16).unwrap()
}

pub(super) async fn capabilities(case: Case) {
    let pod = case.pod().await;
    let default = capabilities_with(&pod, "default", |_| {}).await;
    assert_eq!(default & (CAP_CHOWN | CAP_NET_ADMIN | CAP_SYS_ADMIN), CAP_CHOWN);
    let with = |add: &[&str], drop: &[&str]| {
        let change = v1::Capability {
            add_capabilities: words(add),
            drop_capabilities: words(drop),
            ..Default::default()
        };
        move |config: &mut v1::ContainerConfig| security(config).capabilities = Some(change)
    };
    let more = capabilities_with(&pod, "more", with(&["NET_ADMIN"], &["CHOWN"])).await;
    assert_eq!(more, (default & !CAP_CHOWN) | CAP_NET_ADMIN);
    assert_eq!(capabilities_with(&pod, "none", with(&[], &["ALL"])).await, 0);
    assert_eq!(
        capabilities_with(&pod, "one", with(&["NET_ADMIN"], &["ALL"])).await,
        CAP_NET_ADMIN
    );
    // A non-root user has no effective capabilities.
    let user = capabilities_with(&pod, "user", |config| {
        with(&["NET_ADMIN"], &[])(config);
        security(config).run_as_user = Some(v1::Int64Value { value: 1234 });
    });
    assert_eq!(user.await, 0);
}

pub(super) async fn privileged(case: Case) {
    let pod = case.privileged_pod().await;
    let have = capabilities_with(&pod, "main", |config| security(config).privileged = true).await;
    assert_ne!(have & CAP_SYS_ADMIN, 0);
    let script = "test -w /sys/kernel && mkdir /tmp/m && mount -t tmpfs none /tmp/m && echo mounted";
    assert_eq!(
        pod.run_script("mount", script, |config| security(config).privileged = true)
            .await,
        "mounted"
    );
    let script = "mkdir /tmp/m; mount -t tmpfs none /tmp/m 2>/dev/null || echo refused";
    assert_eq!(pod.run_script("mount-refused", script, |_| {}).await, "refused");
}

pub(super) async fn read_only_root(case: Case) {
    let pod = case.pod().await;
    let script = "touch /file 2>/dev/null && echo written || echo refused";
    assert_eq!(pod.run_script("writable", script, |_| {}).await, "written");
    assert_eq!(
        pod.run_script("readonly", script, |config| security(config).readonly_rootfs = true)
            .await,
        "refused"
    );
}

pub(super) async fn no_new_privileges(case: Case) {
    let pod = case.pod().await;
    assert_eq!(field(&pod, "without", "NoNewPrivs", |_| {}).await, "0");
    assert_eq!(
        field(&pod, "with", "NoNewPrivs", |config| security(config).no_new_privs =
            true)
        .await,
        "1"
    );
}

pub(super) async fn masked_paths(case: Case) {
    let pod = case.pod().await;
    let script = "wc -c < /etc/passwd; ls /root | wc -l; touch /tmp/x 2>/dev/null || echo refused";
    let output_text = pod.run_script("main", script, |config| {
        let security = security(config);
        // Paths that do not exist are ignored.
        security.masked_paths = words(&["/etc/passwd", "/root", "/no/such/file"]);
        security.readonly_paths = words(&["/tmp", "/no/such/directory"]);
    });
    assert_eq!(output_text.await, "0\n0\nrefused");
}

pub(super) async fn seccomp(case: Case) {
    let pod = case.pod().await;
    let with = |profile: v1::security_profile::ProfileType, path: &str| {
        let profile = v1::SecurityProfile {
            profile_type: profile as i32,
            localhost_ref: path.into(),
        };
        move |config: &mut v1::ContainerConfig| security(config).seccomp = Some(profile)
    };
    let unconfined = with(v1::security_profile::ProfileType::Unconfined, "");
    assert_eq!(field(&pod, "unconfined", "Seccomp", unconfined).await, "0");
    let default = with(v1::security_profile::ProfileType::RuntimeDefault, "");
    assert_eq!(field(&pod, "default", "Seccomp", default).await, "2");
    let profile = case.scratch("profiles").join("no-mkdir.json");
    let rules = r#"{"defaultAction":"SCMP_ACT_ALLOW",
        "syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO","errnoRet":1}]}"#;
    std::fs::write(&profile, rules).unwrap();
    let own = with(v1::security_profile::ProfileType::Localhost, profile.to_str().unwrap());
    assert_eq!(
        pod.run_script("own", "mkdir /tmp/x 2>/dev/null || echo refused", own)
            .await,
        "refused"
    );
}
