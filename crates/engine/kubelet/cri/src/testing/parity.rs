//! Parity probe: records the environment that a runtime gives containers, so that two runtimes can be compared line by
//! line.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use super::{Case, Setup, image, security};
use crate::{Runtime, v1};

/// Prints one fact per line, omitting IDs and host paths.
const PROBE: &str = r#"
grep -E '^(Cap|Seccomp:|NoNewPrivs|Umask|Uid|Gid|Groups|SigBlk)' /proc/self/status | sed 's/^/status /'
/capable/grep -E '^Cap(Prm|Eff)' /proc/self/status 2>/dev/null | sed 's/^/file-capability /'
for name in ip_unprivileged_port_start ping_group_range; do echo sysctl $name $(cat /proc/sys/net/ipv4/$name); done
awk '{ how = "private"; for (i = 7; $i != "-"; i++) { sub(/:.*/, "", $i); how = how == "private" ? $i : how "+" $i }
       print "mount", $5, $(i + 1), $6, how }' /proc/self/mountinfo
for path in /dev/* /data /data/* /new /; do stat -c 'file %n %A %u:%g %t,%T' $path 2>/dev/null; done
env | sed 's/^/env /'
sed 's/^/limit /' /proc/self/limits
echo cwd $(pwd); echo hostname $(hostname); echo descriptors $(ls /proc/self/fd)
/exit-7 2>/dev/null; echo 32-bit-program $?
(: </dev/kmsg) 2>/dev/null; echo open-kmsg $?
unshare -U true 2>/dev/null; echo unshare $?
"#;

type Variant = (&'static str, fn(&mut v1::ContainerConfig, &Path));

const VARIANTS: [Variant; 7] = [
    ("default", |_, _| {}),
    ("non-root", |config, _| run_as_user(config)),
    ("restricted", |config, _| restrict(config)),
    // Run directly: a shell would already have dropped the capabilities that no_new_privs lets the program keep.
    ("restricted-command", |config, _| {
        restrict(config);
        config.command = super::words(&["/capable/grep", "^Cap", "/proc/self/status"]);
    }),
    ("privileged", |config, _| security(config).privileged = true),
    ("propagation", |config, host| {
        use v1::MountPropagation::{PropagationBidirectional, PropagationHostToContainer, PropagationPrivate};
        security(config).privileged = true;
        config.mounts = vec![
            mount(&host.join("both"), "/both", PropagationBidirectional),
            mount(&host.join("follows"), "/follows", PropagationHostToContainer),
            mount(&host.join("plain"), "/plain", PropagationPrivate),
            mount(&host.join("inner"), "/plain/inner", PropagationPrivate),
            mount(&host.join("inner"), "/follows/inner", PropagationPrivate),
        ];
    }),
    ("host-dev", |config, _| {
        security(config).privileged = true;
        config.mounts = vec![mount(
            Path::new("/dev"),
            "/dev",
            v1::MountPropagation::PropagationPrivate,
        )];
    }),
];

fn run_as_user(config: &mut v1::ContainerConfig) {
    security(config).run_as_user = Some(v1::Int64Value { value: image::USER.1 });
}

fn restrict(config: &mut v1::ContainerConfig) {
    run_as_user(config);
    let security = security(config);
    (security.no_new_privs, security.readonly_rootfs) = (true, true);
    security.capabilities = Some(v1::Capability {
        add_capabilities: vec!["NET_BIND_SERVICE".to_owned()],
        drop_capabilities: vec!["ALL".to_owned()],
        ..Default::default()
    });
    security.seccomp = Some(v1::SecurityProfile::default());
    security.masked_paths = vec!["/proc/keys".to_owned(), "/sys/firmware".to_owned()];
    security.readonly_paths = vec!["/proc/sys".to_owned()];
}

fn mount(host: &Path, target: &str, propagation: v1::MountPropagation) -> v1::Mount {
    std::fs::create_dir_all(host).unwrap();
    v1::Mount {
        host_path: host.to_str().unwrap().to_owned(),
        container_path: target.to_owned(),
        propagation: propagation.into(),
        ..Default::default()
    }
}

/// A shared tmpfs on the host.
struct SharedMount<'a>(&'a Path);

impl<'a> SharedMount<'a> {
    fn new(path: &'a Path) -> Self {
        let mounted = Command::new("mount")
            .args(["--make-shared", "-t", "tmpfs", "parity"])
            .arg(path)
            .status();
        assert!(mounted.unwrap().success());
        Self(path)
    }

    fn mounts_below(&self) -> Vec<String> {
        let all = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        let below = |line: &str| Some(line.split(' ').nth(4)?.strip_prefix(self.0.to_str()?)?.to_owned());
        all.lines().filter_map(below).filter(|path| !path.is_empty()).collect()
    }
}

impl Drop for SharedMount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

/// Returns lines of the form `VARIANT FACT`. The image of `setup` has to be [`image::archive_with_extras`].
pub async fn observe(runtime: Arc<dyn Runtime>, setup: Setup) -> BTreeSet<String> {
    let case = Case {
        name: "parity",
        runtime,
        setup: Arc::new(setup),
        next: Arc::default(),
    };
    let host = case.scratch("host");
    let shared = SharedMount::new(&host);
    let observing = case.clone();
    let path = host.clone();
    // Run in a task, so that the pods are removed even after a panic.
    let seen = tokio::spawn(async move {
        let mut seen = BTreeSet::new();
        let pods = [observing.pod().await, observing.privileged_pod().await];
        for (name, change) in VARIANTS {
            let mut config = pods[0].config(name, PROBE);
            change(&mut config, &path);
            let pod = &pods[usize::from(security(&mut config).privileged)];
            let (_, output) = pod.output(config).await;
            let tidy = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
            seen.extend(output.lines().map(|line| format!("{name} {}", tidy(line))));
        }
        seen
    });
    let seen = seen.await;
    case.clean_up().await;
    let leaked = shared
        .mounts_below()
        .into_iter()
        .map(|path| format!("host leaked-mount {path}"));
    seen.unwrap().into_iter().chain(leaked).collect()
}
