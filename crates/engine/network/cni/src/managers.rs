//! Coexistence with the host's network managers: systemd-networkd, NetworkManager and dhcpcd.
//!
//! Patterns such as `Name=en*` match our interfaces, whose names cannot change, because firewall rules and other
//! releases use them. The first two managers get a drop-in under `/run`. dhcpcd has none, so it is only reported.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use foundation::file;
use foundation::ordered::Order;
use futures_util::future::BoxFuture;

use crate::blocking::blocking;
use crate::error::Error;
use crate::kernel::Kernel;
use crate::options::Options;
use crate::{files, firewall, names};

/// Name of the pod network's drop-ins.
pub(crate) const OF_PODS: &str = "engenho";

/// A network manager that reads drop-ins.
struct Manager {
    /// A path that exists if the manager may be installed.
    installed: &'static str,
    /// A path that exists once the manager has started.
    started: &'static str,
    /// Name of its process, which the kernel cuts to 15 bytes.
    process: &'static str,
    dir: &'static str,
    extension: &'static str,
    /// Returns the drop-in for a name and interface patterns.
    render: fn(&str, &[String]) -> String,
    reload: (&'static str, &'static [&'static str]),
}

static MANAGERS: [Manager; 2] = [
    Manager {
        installed: "run/systemd",
        started: "run/systemd/netif/state",
        process: "systemd-network",
        dir: "run/systemd/network",
        extension: "network",
        render: for_networkd,
        reload: ("networkctl", &["reload"]),
    },
    Manager {
        installed: "etc/NetworkManager",
        started: "run/NetworkManager/devices",
        process: "NetworkManager",
        dir: "run/NetworkManager/conf.d",
        extension: "conf",
        render: for_network_manager,
        reload: ("nmcli", &["general", "reload", "conf"]),
    },
];

fn for_networkd(_name: &str, patterns: &[String]) -> String {
    // Each `?` of our patterns stands for a hex digit.
    let names = patterns.join("\nName=").replace('?', "[0-9a-f]");
    format!("[Match]\nName={names}\n\n[Link]\nUnmanaged=yes\n")
}

/// Uses a section of its own, because `unmanaged-devices` would collide with the administrator's list.
fn for_network_manager(name: &str, patterns: &[String]) -> String {
    let names = patterns.join(";interface-name:");
    format!("[device-{name}]\nmatch-device=interface-name:{names}\nmanaged=0\n")
}

impl Manager {
    /// networkd applies the first matching file in lexical order.
    fn path(&self, root: &Path, name: &str) -> PathBuf {
        root.join(self.dir).join(format!("00-{name}.{}", self.extension))
    }

    /// Writes the drop-in. Returns whether the manager must reload.
    fn write(&self, root: &Path, name: &str, patterns: &[String]) -> Result<bool, Error> {
        let (path, text) = (self.path(root, name), (self.render)(name, patterns));
        if !root.join(self.installed).exists() || fs::read_to_string(&path).is_ok_and(|found| found == text) {
            return Ok(false);
        }
        let mut dir = root.to_owned();
        for part in self.dir.split('/') {
            dir.push(part);
            if !dir.exists() {
                // networkd does not run as root, so the umask must not apply.
                fs::create_dir_all(&dir)
                    .and_then(|()| fs::set_permissions(&dir, Permissions::from_mode(0o755)))
                    .map_err(Error::file(&dir))?;
            }
        }
        file::replace_volatile(&path, text, file::PUBLIC).map_err(Error::file(&path))?;
        Ok(root.join(self.started).exists())
    }
}

/// Returns whether the managers that read `/run` see this network namespace, and false if that is unknown. Members of
/// `engenho dev` have their own. Blocking.
fn is_host_namespace(root: &Path) -> bool {
    let (processes, init) = (root.join("proc"), root.join("proc/1"));
    let Ok(own) = fs::read_link(processes.join("thread-self/ns/net")) else {
        return false;
    };
    let is_here = |process: &Path| fs::read_link(process.join("ns/net")).is_ok_and(|found| found == own);
    let is_named =
        |process: &Path, name: &str| fs::read_to_string(process.join("comm")).is_ok_and(|found| found.trim() == name);
    if !is_here(&init) {
        return false;
    }
    // In a PID namespace, PID 1 may not be the init system that `/run` belongs to.
    if root.join("run/systemd/system").exists() {
        return is_named(&init, "systemd");
    }
    let mut started = MANAGERS.iter().filter(|manager| root.join(manager.started).exists());
    started.all(|manager| {
        let mut entries = fs::read_dir(&processes).into_iter().flatten().flatten();
        entries.any(|entry| is_named(&entry.path(), manager.process) && is_here(&entry.path()))
    })
}

async fn runs_on_host() -> bool {
    let found = blocking(|| Ok(is_host_namespace(Path::new("/"))));
    found.await.unwrap_or(false)
}

/// Returns the patterns of all interfaces of the pod network.
pub(crate) fn patterns(options: &Options) -> Vec<String> {
    let mut fixed = options.interfaces();
    fixed.order();
    fixed.dedup();
    fixed.into_iter().map(str::to_owned).chain(names::patterns()).collect()
}

/// Marks interfaces as unmanaged, in drop-ins called `name`. A failure is only logged, because most configurations
/// match none of them.
pub(crate) async fn exclude(name: &str, patterns: &[String]) {
    if !runs_on_host().await {
        return;
    }
    for manager in &MANAGERS {
        let (name, patterns) = (name.to_owned(), patterns.to_vec());
        let written = blocking(move || manager.write(Path::new("/"), &name, &patterns)).await;
        let must_reload = written.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to mark the pod network's interfaces as unmanaged");
            false
        });
        let (program, arguments) = manager.reload;
        if must_reload && let Err(error) = firewall::run(program, arguments).await {
            tracing::warn!(program, %error, "failed to reload the host's network manager");
        }
    }
}

/// Removes the drop-ins called `name`. Blocking.
pub(crate) fn remove(name: &str) -> Result<(), Error> {
    let paths = MANAGERS.iter().map(|manager| manager.path(Path::new("/"), name));
    paths
        .filter(|path| path.exists() && is_host_namespace(Path::new("/")))
        .try_for_each(|path| files::remove(&path))
}

/// Returns a warning, with its fix, for each network manager that configures interfaces of the pod network.
pub fn interfering_managers(options: &Options) -> BoxFuture<'_, Vec<String>> {
    Box::pin(async move {
        if options.foreign.is_some() || !runs_on_host().await {
            return Vec::new();
        }
        let found = async {
            let links = Kernel::open()?.links().await?;
            let links: Vec<(u32, String)> = links.into_iter().map(|link| (link.index, link.name)).collect();
            let options = options.clone();
            blocking(move || Ok(problems(Path::new("/"), &options, &links))).await
        };
        found
            .await
            .unwrap_or_else(|error| vec![format!("failed to check the host's network managers: {error}")])
    })
}

fn problems(root: &Path, options: &Options, links: &[(u32, String)]) -> Vec<String> {
    let ours = options.interfaces();
    let read = |path: &str| fs::read_to_string(root.join(path)).ok();
    let mut problems = Vec::new();
    for (index, name) in links.iter().filter(|(_, name)| ours.contains(&name.as_str())) {
        let state = read(&format!("run/systemd/netif/links/{index}")).unwrap_or_default();
        if let Some(network) = state.lines().find_map(|line| line.strip_prefix("NETWORK_FILE="))
            && !state.contains("ADMIN_STATE=unmanaged")
        {
            problems.push(format!(
                "systemd-networkd applies {network} to {name}, which can cut the host off: add `Name=!engenho*` to \
                 the [Match] section of that file, and restart systemd-networkd"
            ));
        }
    }
    // A dhcpcd that serves a single interface has that name in its PID file's.
    let serves_all = ["run/dhcpcd/pid", "run/dhcpcd.pid"]
        .iter()
        .any(|path| root.join(path).exists());
    let port = names::port("", "");
    if serves_all
        && let Some(config) = read("etc/dhcpcd.conf")
        && (dhcpcd_takes(&config, &port) || ours.iter().any(|name| dhcpcd_takes(&config, name)))
    {
        problems.push(format!(
            "dhcpcd may add addresses and routes to the pod network's interfaces: add `denyinterfaces engenho* {}` at \
             the top of /etc/dhcpcd.conf, and restart dhcpcd",
            names::patterns().join(" ")
        ));
    }
    problems
}

/// Returns whether a dhcpcd.conf(5) allows an interface. Patterns are compared up to their first wildcard.
fn dhcpcd_takes(config: &str, interface: &str) -> bool {
    let is_match = |pattern: &str| match pattern.split_once(['*', '?', '[']) {
        Some((prefix, _)) => interface.starts_with(prefix),
        None => pattern == interface,
    };
    let mut is_allowed = None;
    for line in config.lines() {
        let words = line.split([' ', '\t', ',']).filter(|word| !word.is_empty());
        let mut words = words.take_while(|word| !word.starts_with('#'));
        match (words.next(), words.any(is_match)) {
            (Some("denyinterfaces"), true) => return false,
            (Some("allowinterfaces"), is_listed) => is_allowed = Some(is_listed || is_allowed == Some(true)),
            _ => {}
        }
    }
    is_allowed.unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn drop_ins_are_written_for_installed_managers_and_reloaded_once() {
        let patterns = ["engenho0".to_owned(), "pod?".to_owned()];
        let texts = [
            "[Match]\nName=engenho0\nName=pod[0-9a-f]\n\n[Link]\nUnmanaged=yes\n",
            "[device-engenho]\nmatch-device=interface-name:engenho0;interface-name:pod?\nmanaged=0\n",
        ];
        for (manager, text) in MANAGERS.iter().zip(texts) {
            let dir = tempfile::tempdir().unwrap();
            let (root, path) = (dir.path(), manager.path(dir.path(), OF_PODS));
            let write = || manager.write(root, OF_PODS, &patterns).unwrap();
            assert!(!write() && !path.exists());
            fs::create_dir_all(root.join(manager.installed)).unwrap();
            put(root, manager.started, "");
            assert_eq!([write(), write()], [true, false]);
            assert_eq!(fs::read_to_string(path).unwrap(), text);
        }
    }

    #[test]
    fn interfering_managers_are_reported_until_fixed() {
        let dir = tempfile::tempdir().unwrap();
        let (root, links) = (dir.path(), [(2, "enp1s0".to_owned()), (3, "engenho0".to_owned())]);
        let found = || problems(root, &Options::default(), &links);
        let managed = "ADMIN_STATE=configured\nNETWORK_FILE=/etc/systemd/network/0.network\n";
        put(root, "run/systemd/netif/links/2", managed);
        put(root, "etc/dhcpcd.conf", "# denyinterfaces *\nallowinterfaces e*\n");
        assert!(found().is_empty());

        put(root, "run/systemd/netif/links/3", managed);
        put(root, "run/dhcpcd/pid", "7");
        let both = found();
        assert!(both[0].contains("0.network to engenho0"), "{both:?}");
        put(root, "run/systemd/netif/links/3", "ADMIN_STATE=unmanaged\n");
        for fixed in [both[1].split('`').nth(1).unwrap(), "allowinterfaces eth0,wlan*"] {
            put(root, "etc/dhcpcd.conf", fixed);
            assert!(found().is_empty(), "{fixed}");
        }
    }

    #[test]
    fn managers_of_another_network_namespace_are_left_alone() {
        let (systemd, started) = ("run/systemd/system", "run/NetworkManager/devices");
        // A path under `/run`, the names and namespaces of the processes from PID 1 on, and the result.
        for (path, processes, expected) in [
            (systemd, "systemd:own", true),
            (systemd, "systemd:other", false),
            (systemd, "sh:own", false),
            (started, "init:own NetworkManager:own", true),
            (started, "init:own NetworkManager:other", false),
            (started, "sh:own", false),
            ("run/other", "sh:own", true),
            ("run/other", "", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let add = |pid: &str, process: &str| {
                let (name, namespace) = process.split_once(':').unwrap();
                let at = dir.path().join("proc").join(pid);
                put(&at, "comm", &format!("{name}\n"));
                fs::create_dir(at.join("ns")).unwrap();
                std::os::unix::fs::symlink(namespace, at.join("ns/net")).unwrap();
            };
            add("thread-self", "engenho:own");
            for (index, process) in processes.split_whitespace().enumerate() {
                add(&(index + 1).to_string(), process);
            }
            put(dir.path(), path, "");
            assert_eq!(is_host_namespace(dir.path()), expected, "{path} {processes}");
        }
    }

    proptest::proptest! {
        #[test]
        fn denyinterfaces_wins_over_any_other_line(other in "(allowinterfaces )?\\PC{0,40}") {
            let config = format!("{other}\ndenyinterfaces veth*, engenho*\n{other}");
            proptest::prop_assert!(!dhcpcd_takes(&config, "engenho-vx"));
        }
    }
}
