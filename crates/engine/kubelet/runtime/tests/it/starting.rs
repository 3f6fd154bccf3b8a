//! Containers that don't start as asked, and what people are told.

use std::time::Duration;

use engenho_content::testing::ImageBuilder;
use engenho_cri::{Runtime, RuntimeError, v1};

use crate::setup::{Ground, Pod, until, words};

#[tokio::test]
async fn the_status_says_why_a_container_did_not_start() {
    let Some(ground) = Ground::new().await else {
        return;
    };
    let runtime = ground.start().await;
    let pod = Pod::new(&runtime, "failures", ground.dir.path()).await;
    for (number, (command, code, said)) in [
        ("no-such-program", 127, "executable file not found in $PATH"),
        ("/no/such/program", 127, "no such file or directory"),
        ("/etc/passwd", 126, "permission denied"),
        ("/etc", 126, "is a directory"),
        ("/broken", 126, "exec format error"),
        ("/script", 127, "interpreter"),
    ]
    .into_iter()
    .enumerate()
    {
        if number == 0 {
            let image = ImageBuilder::new()
                .file("broken", 0o755, [0x7f, b'E', b'L', b'F', 9, 9])
                .file("script", 0o755, "#!/no/such/shell\n")
                .file("etc/passwd", 0o644, "root:x:0:0::/:/\n");
            ground.add(image, "localhost/test/broken:1").await;
        }
        let mut config = pod.container(&format!("c{number}"), "");
        config.command = words(&[command]);
        config.image = Some(v1::ImageSpec {
            image: "localhost/test/broken:1".to_owned(),
            ..Default::default()
        });
        let id = pod.create(config).await;
        let error = runtime
            .start_container(&id)
            .await
            .expect_err("no such program")
            .to_string();
        assert!(error.contains(said) && error.contains(command), "{command}: {error}");
        let status = runtime.container_status(&id).await.expect("a status");
        assert_eq!(
            (status.exit_code, status.reason.as_str()),
            (code, "StartError"),
            "{command}: {}",
            status.message
        );
        assert_eq!(status.message, error);
        let again = runtime.start_container(&id).await;
        assert!(again.is_err_and(|error| error.to_string().contains("ended")));
    }
}

#[tokio::test]
async fn bad_requests_are_refused_with_a_reason() {
    let Some(ground) = Ground::new().await else {
        return;
    };
    let runtime = ground.start().await;
    let pod = Pod::new(&runtime, "refusals", ground.dir.path()).await;
    type Change = fn(&mut v1::ContainerConfig);
    let cases: [(&str, Change); 4] = [
        ("no such user", |config| {
            security(config).run_as_username = "ghost".to_owned();
        }),
        ("working directory", |config| config.working_dir = "relative".to_owned()),
        ("no device", |config| {
            config.devices = vec![v1::Device {
                host_path: "/etc/passwd".to_owned(),
                container_path: "/dev/x".to_owned(),
                ..Default::default()
            }];
        }),
        ("seccomp profile", |config| {
            security(config).seccomp = Some(v1::SecurityProfile {
                profile_type: v1::security_profile::ProfileType::Localhost as i32,
                localhost_ref: "/no/such/profile.json".to_owned(),
            });
        }),
    ];
    for (what, change) in cases {
        let mut config = pod.container("bad", "true");
        change(&mut config);
        let made = runtime.create_container(&pod.id, config, pod.config.clone()).await;
        assert!(matches!(made, Err(RuntimeError::Invalid(_))), "{what}: {made:?}");
    }
    // Nothing of them is left, not even a mount.
    let containers = std::fs::read_dir(ground.dir.path().join("kept/containers")).expect("a directory");
    assert_eq!(containers.count(), 0);
}

fn security(config: &mut v1::ContainerConfig) -> &mut v1::LinuxContainerSecurityContext {
    let linux = config.linux.get_or_insert_default();
    linux.security_context.get_or_insert_default()
}

/// The host's devices come to a container without the runtime touching them, and images can be volumes.
#[tokio::test]
async fn odd_mounts() {
    let Some(ground) = Ground::new().await else {
        return;
    };
    let data = ImageBuilder::new().file("top/inner/file", 0o644, "from an image");
    ground.add(data, "localhost/test/data:1").await;
    let runtime = ground.start().await;
    let pod = Pod::new(&runtime, "mounts", ground.dir.path()).await;
    let before = std::fs::symlink_metadata("/dev/ptmx").expect("a device").file_type();
    let mut config = pod.container("main", "sleep 1000");
    security(&mut config).privileged = true;
    config.mounts = vec![
        v1::Mount {
            container_path: "/dev".to_owned(),
            host_path: "/dev".to_owned(),
            ..Default::default()
        },
        v1::Mount {
            container_path: "/data".to_owned(),
            image: Some(v1::ImageSpec {
                image: "localhost/test/data:1".to_owned(),
                ..Default::default()
            }),
            image_sub_path: "top/inner".to_owned(),
            readonly: true,
            ..Default::default()
        },
    ];
    let main = pod.start(config).await;
    let theirs = pod
        .ask(
            &main,
            "stat -c %d /dev; cat /data/file; touch /data/new 2>/dev/null || echo refused",
        )
        .await;
    let ours = std::os::unix::fs::MetadataExt::dev(&std::fs::metadata("/dev").expect("a directory"));
    assert_eq!(theirs, format!("{ours}\nfrom an imagerefused"));
    assert_eq!(
        std::fs::symlink_metadata("/dev/ptmx").expect("a device").file_type(),
        before
    );
}

/// Processes of a pod that sees them all are reaped, and end with the container that they belong to.
#[tokio::test]
async fn shared_processes() {
    let Some(ground) = Ground::new().await else {
        return;
    };
    let runtime = ground.start().await;
    let pod = Pod::with(&runtime, "shared", ground.dir.path(), |linux| {
        linux.security_context.get_or_insert_default().namespace_options = Some(v1::NamespaceOption::default());
    })
    .await;
    let with = |name: &str, script: &str| {
        let mut config = pod.container(name, script);
        security(&mut config).namespace_options = Some(v1::NamespaceOption::default());
        config
    };
    let watcher = pod.start(with("watcher", "exec sleep 1000")).await;
    // One that outlives its parent, and one that nobody waits for.
    let short = pod
        .start(with("short", "sleep 888 & (sleep 0.2 &) ; sleep 0.5; exit 7"))
        .await;
    assert_eq!(pod.ask(&watcher, "cat /proc/1/comm").await, "pause");
    assert_eq!(pod.ended(&short).await.exit_code, 7);
    until("an end of what the container left behind", || async {
        let processes = pod.ask(&watcher, "ps -o stat,args").await;
        (!processes.contains("sleep 888") && !processes.contains("Z ")).then_some(())
    })
    .await;
    // The first process gives nothing away.
    let secrets = "(ls /proc/1/root/; readlink /proc/1/fd/0) 2>/dev/null | wc -w";
    assert_eq!(pod.ask(&watcher, secrets).await, "0");
    runtime.stop_container(&watcher, Duration::ZERO).await.expect("an end");
}
