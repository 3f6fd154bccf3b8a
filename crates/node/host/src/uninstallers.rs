//! The uninstallers of other Kubernetes distributions, and a guard in those that are scripts.
//!
//! They delete their distribution's directory, in which adopted volumes lie. Most also delete `/var/lib/kubelet`, and with
//! it the content of every volume that is mounted there for one of this member's pods. They unmount first, but the
//! kubelet mounts a volume again when a container restarts.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use foundation::finding::Finding;
use foundation::{file, input, mountinfo};

/// The command that runs an uninstaller in the safe order.
pub const SAFE_COMMAND: &str = "engenho import uninstall-source";

const KUBELET: &str = "/var/lib/kubelet";
const PROGRAM_DIRS: [&str; 5] = ["usr/local/bin", "usr/bin", "opt/bin", "opt/rke2/bin", "snap/bin"];
/// Scripts that unmount everything in `/var/lib/kubelet/pods`, and then delete each mount point recursively.
const KILLALL_SCRIPTS: [&str; 2] = ["k3s-killall.sh", "rke2-killall.sh"];
const K3S_UNINSTALL: &str = "k3s-uninstall.sh";
const K0S_RESET: &str = "k0s reset";

#[derive(Debug)]
struct Kind {
    /// The program and its arguments.
    command: &'static str,
    /// The directories that it deletes, the distribution's own first.
    deletes: &'static [&'static str],
    /// A path that shows that the distribution is installed. A script has none, because it deletes itself.
    sign: Option<&'static str>,
}

static KINDS: [Kind; 5] = [
    Kind {
        command: K3S_UNINSTALL,
        deletes: &["/var/lib/rancher/k3s", "/etc/rancher/k3s", KUBELET],
        sign: None,
    },
    Kind {
        command: "rke2-uninstall.sh",
        deletes: &["/var/lib/rancher/rke2", "/etc/rancher/rke2", KUBELET],
        sign: None,
    },
    Kind {
        command: "snap remove microk8s",
        deletes: &["/var/snap/microk8s"],
        sign: Some("var/snap/microk8s/current"),
    },
    Kind {
        command: K0S_RESET,
        deletes: &["/var/lib/k0s"],
        sign: Some("var/lib/k0s/bin"),
    },
    Kind {
        command: "kubeadm reset --force",
        deletes: &[KUBELET],
        sign: Some("etc/kubernetes/kubelet.conf"),
    },
];

impl Kind {
    /// Returns whether a file name is that of the program. k3s names its script after the service, such as `k3s-agent`.
    fn is_program(&self, name: &str) -> bool {
        match self.command {
            K3S_UNINSTALL => name.starts_with("k3s-") && name.ends_with("-uninstall.sh"),
            command => command.split(' ').next() == Some(name),
        }
    }

    fn title(&self) -> String {
        match self.sign {
            None => self.command.to_owned(),
            Some(_) => format!("`{}`", self.command.trim_end_matches(" --force")),
        }
    }
}

/// Returns the uninstallers' programs and the killall scripts, by name. Of several with one name, the first directory's
/// counts.
fn programs(root: &Path) -> BTreeMap<String, PathBuf> {
    let is_wanted = |name: &str| KILLALL_SCRIPTS.contains(&name) || KINDS.iter().any(|kind| kind.is_program(name));
    let dirs = PROGRAM_DIRS.iter().filter_map(|dir| root.join(dir).read_dir().ok());
    let mut found = BTreeMap::new();
    for entry in dirs.flatten().flatten() {
        if let Ok(name) = entry.file_name().into_string()
            && is_wanted(&name)
            && entry.path().is_file()
        {
            found.entry(name).or_insert_with(|| entry.path());
        }
    }
    found
}

/// Returns whether a pod's hostPath may hold data. Those in the kubelet's directory hold the sockets of CSI drivers.
pub fn may_hold_data(host_path: &Path) -> bool {
    !host_path.starts_with(KUBELET) && engenho_apimachinery::distributions::in_kubelet_root(host_path).is_none()
}

/// Returns whether k3s provisioned a directory. Its data directory can be configured, but not the names below that.
fn is_volume_of_k3s(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.parent().is_some_and(|parent| parent.ends_with("storage")) && name.starts_with("pvc-") && name.contains('_')
}

/// Names the uninstaller of the distribution in whose directory a volume lies.
pub fn deleter_of(volume: &Path) -> Option<String> {
    let known = KINDS.iter().find(|kind| volume.starts_with(kind.deletes[0]));
    known
        .or(KINDS.first().filter(|_| is_volume_of_k3s(volume)))
        .map(Kind::title)
}

/// Returns the mount points below a directory.
pub fn mount_points(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let points = mountinfo::read()?.into_iter().map(|mount| mount.point);
    Ok(points
        .filter(|point| point.starts_with(&dir) && *point != dir)
        .collect())
}

/// An uninstaller on this machine.
#[derive(Debug)]
pub struct Uninstaller {
    kind: &'static Kind,
    program: PathBuf,
    /// The existing directories that it deletes, with symlinks resolved.
    resolved: Vec<PathBuf>,
}

impl Uninstaller {
    /// Returns the uninstallers in the file system at `root`. Blocking.
    pub fn find(root: &Path) -> Vec<Self> {
        Self::among(root, &programs(root))
    }

    fn among(root: &Path, programs: &BTreeMap<String, PathBuf>) -> Vec<Self> {
        let installed = Vec::from_iter(
            KINDS
                .iter()
                .filter(|kind| kind.sign.is_none_or(|sign| root.join(sign).exists())),
        );
        let kind_of = |name: &str| installed.iter().copied().find(|kind| kind.is_program(name));
        let describe = |(name, program): (&String, &PathBuf)| {
            let kind = kind_of(name)?;
            let dirs = kind.deletes.iter().map(|dir| root.join(dir.trim_start_matches('/')));
            let resolved = dirs.filter_map(|dir| dir.canonicalize().ok()).collect();
            Some(Self {
                kind,
                program: program.clone(),
                resolved,
            })
        };
        programs.iter().filter_map(describe).collect()
    }

    /// Returns the name that users know.
    pub fn title(&self) -> String {
        match (self.kind.sign, self.program.file_name()) {
            (None, Some(script)) => script.to_string_lossy().into_owned(),
            _ => self.kind.title(),
        }
    }

    /// Returns the command that uninstalls without a question.
    pub fn command(&self) -> std::process::Command {
        let mut command = std::process::Command::new(&self.program);
        command.args(self.kind.command.split(' ').skip(1));
        command
    }

    /// Returns whether it deletes a path. Symlinks in `path` are not followed.
    pub fn deletes(&self, path: &Path) -> bool {
        self.kind.deletes.iter().any(|dir| path.starts_with(dir))
            || self.resolved.iter().any(|dir| path.starts_with(dir))
            || (self.kind.command == K3S_UNINSTALL && is_volume_of_k3s(path))
    }

    /// Like [`deletes`](Self::deletes), and also for the target of a symlink, such as MicroK8s's `/var/lib/kubelet`.
    pub fn reaches(&self, path: &Path) -> bool {
        self.deletes(path) || path.canonicalize().is_ok_and(|target| self.deletes(&target))
    }

    /// Returns whether it can delete the volumes that are mounted in a kubelet's directory.
    fn reaches_mounts(&self, kubelet: &Path) -> bool {
        // Older releases of k0s delete every mount point with `kubelet/pods` in its path, even if it fails to unmount.
        self.reaches(kubelet) || (self.kind.command == K0S_RESET && kubelet.ends_with("kubelet"))
    }

    /// Like [`set_line`], which only a script can have.
    fn set_guard(&self, mark: &Path, is_wanted: bool) -> io::Result<bool> {
        match self.kind.sign {
            None => set_line(&self.program, mark, &format!("run `sudo {SAFE_COMMAND}`"), is_wanted),
            Some(_) => Ok(false),
        }
    }
}

/// Adds or removes a line that makes a shell script refuse to run while the file `mark` exists. Returns whether the
/// program now has that line.
fn set_line(program: &Path, mark: &Path, remedy: &str, is_wanted: bool) -> io::Result<bool> {
    let mark = std::path::absolute(mark)?;
    let Some(mark) = mark.to_str() else {
        return Ok(false);
    };
    let path = file::resolve(program)?;
    let script = input::read_to_string(&path, input::MIB)?;
    let is_shell =
        |first: &str| first.starts_with("#!") && first.split(['/', ' ']).any(|word| ["sh", "bash"].contains(&word));
    let Some((first, rest)) = script.split_once('\n').filter(|(first, _)| is_shell(first)) else {
        return Ok(false);
    };
    // Later releases find the line by its text. Only root can see the mark: k3s's script runs itself again with
    // sudo, and RKE2's refuses other users. The line precedes the traps with which both delete themselves.
    let line = format!(
        "if [ -e '{}' ]; then echo 'This would delete volumes of engenho: {remedy}' >&2; exit 1; fi\n",
        mark.replace('\'', r"'\''")
    );
    let changed = match (rest.contains(&line), is_wanted) {
        (false, true) => format!("{first}\n{line}{rest}"),
        (true, false) => script.replace(&line, ""),
        _ => return Ok(is_wanted),
    };
    file::replace(&path, changed, path.metadata()?.permissions().mode() & 0o777)?;
    Ok(is_wanted)
}

/// Describes the result of [`set_line`] in a warning.
fn guard_state(result: io::Result<bool>) -> String {
    match result {
        Ok(true) => ", so engenho has added a line that stops it".to_owned(),
        Ok(false) => String::new(),
        Err(error) => format!(", and engenho failed to guard it ({error})"),
    }
}

/// The directories of a member that an uninstaller must not reach.
#[derive(Debug, Default)]
pub struct MemberData {
    /// The kubelet's directory, if the member has pods.
    pub kubelet: Option<PathBuf>,
    /// The directories of local volumes.
    pub volumes: Vec<PathBuf>,
    /// Paths that no command moves: the data directory and the hostPaths of pods.
    pub others: Vec<PathBuf>,
}

impl MemberData {
    /// Returns the data that an uninstaller would delete, and the steps that precede the safe command.
    fn harm(&self, uninstaller: &Uninstaller) -> Option<(String, &'static str)> {
        let is_reached = |path: &&PathBuf| uninstaller.reaches(path) && path.exists();
        if let Some(volume) = self.volumes.iter().find(is_reached) {
            return Some((
                format!("volumes such as {}", volume.display()),
                "run `engenho import volumes --move`, and then",
            ));
        }
        if let Some(path) = self.others.iter().find(is_reached) {
            return Some((format!("the data in {}", path.display()), "move it, and then run"));
        }
        let kubelet = self.kubelet.as_ref().filter(|dir| uninstaller.reaches_mounts(dir))?;
        let harm = match uninstaller.reaches(kubelet) {
            true => format!("{} with the volumes of running pods", kubelet.display()),
            false => format!("busy volumes of running pods in {}", kubelet.display()),
        };
        Some((harm, "run"))
    }
}

fn danger(message: String, remedy: &str) -> Finding {
    Finding::warning("UninstallerPresent", message, remedy)
}

/// Like [`guard`], for the scripts that stop the source's pods.
fn guard_killall(mut scripts: BTreeMap<String, PathBuf>, mark: &Path, data: &MemberData) -> Vec<Finding> {
    let is_harmful = data.kubelet.as_ref().is_some_and(|dir| dir.starts_with(KUBELET));
    let warning = |(name, script): (String, PathBuf)| {
        let remedy = "stop the member and run `engenho reset` first";
        let state = guard_state(set_line(&script, mark, remedy, is_harmful && mark.exists()));
        is_harmful.then(|| {
            danger(
                format!("{name} would unmount the volumes of running pods, and can delete their data{state}"),
                remedy,
            )
        })
    };
    scripts.retain(|name, _| KILLALL_SCRIPTS.contains(&name.as_str()));
    scripts.into_iter().filter_map(warning).collect()
}

/// Guards the uninstallers at `root` that endanger a member's data, and returns a warning for each. `mark` is a file that
/// exists while the member has pods; without it, a guard would stop nothing. Blocking.
pub fn guard(root: &Path, mark: &Path, data: &MemberData) -> Vec<Finding> {
    let warning = |uninstaller: Uninstaller| {
        let harm = data.harm(&uninstaller);
        let state = guard_state(uninstaller.set_guard(mark, harm.is_some() && mark.exists()));
        harm.map(|(harm, first)| {
            danger(
                format!("{} would delete {harm}{state}", uninstaller.title()),
                &format!("{first} `{SAFE_COMMAND}` on this machine instead"),
            )
        })
    };
    let programs = programs(root);
    let found = Uninstaller::among(root, &programs);
    // The uninstaller may have a name or a directory of the user's choice.
    let is_unclaimed = |volume: &&PathBuf| !found.iter().any(|uninstaller| uninstaller.deletes(volume));
    let other = data.volumes.iter().filter(is_unclaimed).find_map(|volume| {
        let kind = KINDS
            .iter()
            .find(|kind| volume.starts_with(kind.deletes[0]) && volume.exists())?;
        let message = format!("{} would delete volumes such as {}", kind.title(), volume.display());
        Some(danger(message, "run `engenho import volumes --move` on this machine"))
    });
    found
        .into_iter()
        .filter_map(warning)
        .chain(other)
        .chain(guard_killall(programs, mark, data))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const SCRIPT: &str = "#!/bin/sh\necho removed\n";

    fn guard(root: &Path, mark: &Path, data: &MemberData) -> Vec<String> {
        Vec::from_iter(super::guard(root, mark, data).iter().map(Finding::to_string))
    }

    fn pods_in(kubelet: impl Into<PathBuf>) -> MemberData {
        MemberData {
            kubelet: Some(kubelet.into()),
            ..MemberData::default()
        }
    }

    fn put(root: &Path, path: &str) -> PathBuf {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, SCRIPT).unwrap();
        path
    }

    #[test]
    fn script_refuses_to_run_only_while_it_is_a_danger() {
        for name in [
            "usr/local/bin/k3s-uninstall.sh",
            "opt/bin/k3s-agent-uninstall.sh",
            "usr/local/bin/k3s-edge-uninstall.sh",
            "usr/bin/rke2-uninstall.sh",
        ] {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path();
            let script = put(root, name);
            let mark = put(root, "it's $data/pods.json");
            let runs = || std::process::Command::new("sh").arg(&script).output().unwrap().stdout == b"removed\n";
            for _ in 0..2 {
                assert!(guard(root, &mark, &pods_in(KUBELET))[0].contains("a line that stops it"));
            }
            assert!(!runs());
            assert_eq!(fs::read_to_string(&script).unwrap().lines().count(), 3);
            fs::remove_file(&mark).unwrap();
            assert!(runs());
            assert_eq!(guard(root, &mark, &pods_in(root.join("kubelet"))), [""; 0]);
            assert_eq!(fs::read_to_string(&script).unwrap(), SCRIPT);
        }
    }

    #[test]
    fn adopted_volume_is_a_danger_with_any_kubelet_directory() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        put(root, "usr/local/bin/k3s-uninstall.sh");
        let warnings = |volume| {
            let data = MemberData {
                volumes: vec![put(root, volume)],
                ..pods_in(root)
            };
            guard(root, &root.join("mark"), &data)
        };
        assert!(warnings("storage/pvc-1_shop_db")[0].contains("--move"));
        assert_eq!(warnings("storage/pvc-1"), [""; 0]);
    }

    #[test]
    fn kubeadm_counts_only_on_its_own_node_and_is_never_edited() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let program = put(root, "usr/bin/kubeadm");
        let warnings = || guard(root, &root.join("mark"), &pods_in(KUBELET));
        assert_eq!(warnings(), [""; 0]);
        put(root, "etc/kubernetes/kubelet.conf");
        assert!(warnings()[0].starts_with("`kubeadm reset` would delete /var/lib/kubelet"));
        assert_eq!(fs::read_to_string(program).unwrap(), SCRIPT);
    }

    #[test]
    fn killall_script_refuses_to_run_while_pods_use_the_standard_directory() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let script = put(root, "usr/local/bin/k3s-killall.sh");
        let warnings = |data| guard(root, &put(root, "mark"), &data);
        assert!(warnings(pods_in(KUBELET))[0].starts_with("k3s-killall.sh would unmount"));
        assert!(
            !std::process::Command::new("sh")
                .arg(&script)
                .output()
                .unwrap()
                .status
                .success()
        );
        assert_eq!(warnings(pods_in(root.join("kubelet"))), [""; 0]);
        assert_eq!(warnings(MemberData::default()), [""; 0]);
        assert_eq!(fs::read_to_string(script).unwrap(), SCRIPT);
    }

    #[test]
    fn k0s_reset_endangers_the_mounts_of_any_kubelet() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        put(root, "usr/local/bin/k0s");
        put(root, "var/lib/k0s/bin/kubelet");
        let warnings = |data| guard(root, &root.join("mark"), &data);
        assert!(warnings(pods_in(root.join("kubelet")))[0].starts_with("`k0s reset` would delete busy volumes"));
        assert_eq!(warnings(MemberData::default()), [""; 0]);
    }

    #[test]
    fn host_path_is_reported_through_symlinks_and_no_idle_guard_is_claimed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        put(root, "usr/local/bin/k3s-agent-uninstall.sh");
        put(root, "disk/k3s/app");
        put(root, "var/lib/app");
        std::os::unix::fs::symlink(root.join("disk"), root.join("var/lib/rancher")).unwrap();
        let warnings = |path| {
            let data = MemberData {
                others: vec![root.join(path)],
                ..MemberData::default()
            };
            guard(root, &root.join("mark"), &data)
        };
        for path in ["disk/k3s/app", "var/lib/rancher/k3s/app"] {
            let expected = format!(
                "k3s-agent-uninstall.sh would delete the data in {}: move it",
                root.join(path).display()
            );
            assert!(warnings(path)[0].starts_with(&expected), "{path}");
        }
        assert_eq!(warnings("var/lib/app"), [""; 0]);
        assert_eq!(warnings("disk/k3s/missing"), [""; 0]);
    }
}
