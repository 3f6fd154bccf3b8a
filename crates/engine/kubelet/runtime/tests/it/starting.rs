//! Tests of container start failures, unusual mounts and shared PID namespaces.

use std::time::Duration;

use engenho_content::testing::ImageBuilder;
use engenho_cri::{Runtime, RuntimeError, v1};

use crate::it::setup::{Fixture, Pod, until, words};

#[tokio::test]
async fn start_failure_is_reported_in_container_status() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "failures", fixture.dir.path()).await;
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
            fixture.add(image, "localhost/test/broken:1").await;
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
        assert!(again.is_err_and(|error| error.to_string().contains("has exited")));
    }
}

#[tokio::test]
async fn invalid_configs_are_rejected_without_leftovers() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "refusals", fixture.dir.path()).await;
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
    // Rejected containers leave no files or mounts behind.
    let containers = std::fs::read_dir(fixture.dir.path().join("kept/containers")).expect("a directory");
    assert_eq!(containers.count(), 0);
}

fn security(config: &mut v1::ContainerConfig) -> &mut v1::LinuxContainerSecurityContext {
    let linux = config.linux.get_or_insert_default();
    linux.security_context.get_or_insert_default()
}

/// The host's `/dev` can be mounted without the runtime modifying it, and images can be volumes.
#[tokio::test]
async fn host_dev_and_image_volumes_can_be_mounted() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let data = ImageBuilder::new().file("top/inner/file", 0o644, "from an image");
    fixture.add(data, "localhost/test/data:1").await;
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "mounts", fixture.dir.path()).await;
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
        .exec_script(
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

/// In a shared PID namespace, orphans are reaped and processes are killed with their container.
#[tokio::test]
async fn shared_pid_namespace_reaps_and_kills_leftovers() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let pod = Pod::with(&runtime, "shared", fixture.dir.path(), |linux| {
        linux.security_context.get_or_insert_default().namespace_options = Some(v1::NamespaceOption::default());
    })
    .await;
    let with = |name: &str, script: &str| {
        let mut config = pod.container(name, script);
        security(&mut config).namespace_options = Some(v1::NamespaceOption::default());
        config
    };
    let watcher = pod.start(with("watcher", "exec sleep 1000")).await;
    // One process outlives its parent, and one is orphaned.
    let short = pod
        .start(with("short", "sleep 888 & (sleep 0.2 &) ; sleep 0.5; exit 7"))
        .await;
    assert_eq!(pod.exec_script(&watcher, "cat /proc/1/comm").await, "pause");
    assert_eq!(pod.ended(&short).await.exit_code, 7);
    until("leftover processes to be killed and reaped", || async {
        let processes = pod.exec_script(&watcher, "ps -o stat,args").await;
        (!processes.contains("sleep 888") && !processes.contains("Z ")).then_some(())
    })
    .await;
    // The pause process exposes neither its root nor its descriptors.
    let secrets = "(ls /proc/1/root/; readlink /proc/1/fd/0) 2>/dev/null | wc -w";
    assert_eq!(pod.exec_script(&watcher, secrets).await, "0");
    runtime.stop_container(&watcher, Duration::ZERO).await.expect("an end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_process_is_confined_like_the_init_process() {
    /// Prints the confinement of the shell's children, one item on each line.
    const CONFINEMENT: &str = "grep -E '^(Umask|Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp|SigBlk)' /proc/self/status
        cat /proc/self/cgroup /proc/self/limits /proc/self/oom_score_adj
        for kind in /proc/self/ns/*; do readlink $kind; done
        ls /proc/self/fd | xargs; pwd; echo leader $(($(cut -d' ' -f6 /proc/$$/stat) == $$)); echo end";
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "confined", fixture.dir.path()).await;
    for (name, is_restricted) in [("root", false), ("restricted", true)] {
        let mut config = pod.container(name, &format!("{CONFINEMENT}; exec sleep 1000"));
        if is_restricted {
            config
                .linux
                .get_or_insert_default()
                .resources
                .get_or_insert_default()
                .oom_score_adj = 900;
            let security = security(&mut config);
            security.run_as_user = Some(v1::Int64Value { value: 1000 });
            security.run_as_group = Some(v1::Int64Value { value: 2000 });
            security.supplemental_groups = vec![3000];
            security.no_new_privs = true;
            security.seccomp = Some(v1::SecurityProfile::default());
        }
        let id = pod.start(config).await;
        let of_init = until("the output of the init process", || async {
            Some(pod.log(name)).filter(|lines| lines.last().is_some_and(|line| line == "end"))
        })
        .await;
        assert_eq!(pod.exec_script(&id, CONFINEMENT).await, of_init.join("\n"));
        assert_eq!(of_init.contains(&"Seccomp:\t2".to_owned()), is_restricted);
    }
}

#[tokio::test]
async fn runtime_is_not_ready_until_a_container_can_start() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let dirs = ["lower", "upper", "work", "kept"].map(|name| fixture.dir.path().join(name));
    dirs.iter().try_for_each(std::fs::create_dir).expect("directories");
    let [lower, upper, work, kept] = dirs.each_ref().map(|dir| dir.display());
    let layers = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let flags = nix::mount::MsFlags::empty();
    nix::mount::mount(Some("overlay"), &dirs[3], Some("overlay"), flags, Some(layers.as_str())).expect("an overlay");
    let runtime = fixture.start().await;
    let ready = async || {
        runtime
            .status()
            .await
            .expect("a status")
            .status
            .expect("conditions")
            .conditions
            .remove(0)
    };
    until("the trial fails", async || runtime.host_fault()).await;
    let condition = ready().await;
    nix::mount::umount2(&dirs[3], nix::mount::MntFlags::MNT_DETACH).expect("an unmount");
    assert!(
        !condition.status && condition.message.contains(&format!("{kept} is on overlayfs")),
        "{condition:?}"
    );

    until("the runtime is ready", async || ready().await.status.then_some(())).await;
    assert_eq!(runtime.host_fault(), None);
    for dir in ["kept", "run", "images"] {
        assert!(!fixture.dir.path().join(dir).join("engenho-trial").exists(), "{dir}");
    }
}
