//! The uninstallers of other Kubernetes distributions, and a guard in those that are scripts.
//!
//! They delete their distribution's directory, in which adopted volumes lie. Most also delete `/var/lib/kubelet`, and with
//! it the content of every volume that is mounted there for one of this member's pods.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use foundation::{file, input, mountinfo};

/// The command that runs an uninstaller in the safe order.
pub const SAFE_COMMAND: &str = "engenho import uninstall-source";

const KUBELET: &str = "/var/lib/kubelet";
const PROGRAM_DIRS: [&str; 4] = ["usr/local/bin", "usr/bin", "opt/bin", "opt/rke2/bin"];

#[derive(Debug)]
struct Kind {
    /// The program and its arguments.
    command: &'static str,
    /// The directories that it deletes, the distribution's own first.
    deletes: &'static [&'static str],
    /// A path that shows that the distribution is installed. A script has none, because it deletes itself.
    sign: Option<&'static str>,
}

static KINDS: [Kind; 6] = [
    Kind {
        command: "k3s-uninstall.sh",
        deletes: &["/var/lib/rancher/k3s", KUBELET],
        sign: None,
    },
    Kind {
        command: "k3s-agent-uninstall.sh",
        deletes: &["/var/lib/rancher/k3s", KUBELET],
        sign: None,
    },
    Kind {
        command: "rke2-uninstall.sh",
        deletes: &["/var/lib/rancher/rke2", KUBELET],
        sign: None,
    },
    Kind {
        command: "snap remove microk8s",
        deletes: &["/var/snap/microk8s"],
        sign: Some("var/snap/microk8s/current"),
    },
    Kind {
        command: "k0s reset",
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
    fn title(&self) -> String {
        match self.sign {
            None => self.command.to_owned(),
            Some(_) => format!("`{}`", self.command.trim_end_matches(" --force")),
        }
    }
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
}

impl Uninstaller {
    /// Returns the uninstallers in the file system at `root`. Blocking.
    pub fn find(root: &Path) -> Vec<Self> {
        let installed = KINDS
            .iter()
            .filter(|kind| kind.sign.is_none_or(|sign| root.join(sign).exists()));
        let locate = |kind: &'static Kind| {
            let name = kind.command.split(' ').next()?;
            let program = PROGRAM_DIRS
                .iter()
                .map(|dir| root.join(dir).join(name))
                .find(|path| path.is_file())?;
            Some(Self { kind, program })
        };
        installed.filter_map(locate).collect()
    }

    /// Returns the name that users know.
    pub fn title(&self) -> String {
        self.kind.title()
    }

    /// Returns the command that uninstalls without a question.
    pub fn command(&self) -> std::process::Command {
        let mut command = std::process::Command::new(&self.program);
        command.args(self.kind.command.split(' ').skip(1));
        command
    }

    /// Returns whether it deletes a path. Symlinks are not followed.
    pub fn deletes(&self, path: &Path) -> bool {
        self.kind.deletes.iter().any(|dir| path.starts_with(dir))
            || (self.kind.command.starts_with("k3s") && is_volume_of_k3s(path))
    }

    /// Like [`deletes`](Self::deletes), and also for the target of a symlink, such as MicroK8s's `/var/lib/kubelet`.
    pub fn reaches(&self, path: &Path) -> bool {
        self.deletes(path) || path.canonicalize().is_ok_and(|target| self.deletes(&target))
    }

    /// Adds or removes a line that makes the script refuse to run while the file `mark` exists. Returns whether the
    /// uninstaller now has that line, which only a shell script can. Blocking.
    pub fn set_guard(&self, mark: &Path, is_wanted: bool) -> io::Result<bool> {
        let mark = std::path::absolute(mark)?;
        let Some(mark) = mark.to_str().filter(|_| self.kind.sign.is_none()) else {
            return Ok(false);
        };
        let path = file::resolve(&self.program)?;
        let script = input::read_to_string(&path, input::MIB)?;
        let is_shell =
            |first: &str| first.starts_with("#!") && first.split(['/', ' ']).any(|word| ["sh", "bash"].contains(&word));
        let Some((first, rest)) = script.split_once('\n').filter(|(first, _)| is_shell(first)) else {
            return Ok(false);
        };
        // Later releases find the line by its text. The scripts run themselves again with sudo, so root makes the test.
        let line = format!(
            "if [ -e '{}' ]; then echo 'This would delete volumes of engenho: run `sudo {SAFE_COMMAND}`' >&2; exit 1; fi\n",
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
}

/// Guards the uninstallers at `root` that endanger the kubelet's directory or a volume, and returns a warning for each.
/// `mark` is a file that exists until the member's pods are removed. Blocking.
pub fn guard(root: &Path, mark: &Path, kubelet: &Path, volumes: &[PathBuf]) -> Vec<String> {
    let warning = |uninstaller: Uninstaller| {
        let volume = volumes
            .iter()
            .find(|volume| uninstaller.deletes(volume) && volume.exists());
        let harm = match volume {
            Some(volume) => Some((
                format!("volumes such as {}", volume.display()),
                "`engenho import volumes --move`, and then ",
            )),
            None => uninstaller
                .reaches(kubelet)
                .then(|| (format!("{} with the volumes of running pods", kubelet.display()), "")),
        };
        let state = match uninstaller.set_guard(mark, harm.is_some()) {
            Ok(true) => ", so engenho has added a line that stops it".to_owned(),
            Ok(false) => String::new(),
            Err(error) => format!(", and engenho failed to guard it ({error})"),
        };
        harm.map(|(harm, first)| {
            format!(
                "{} would delete {harm}{state}: run {first}`{SAFE_COMMAND}` on this machine instead",
                uninstaller.title()
            )
        })
    };
    let found = Uninstaller::find(root);
    // The uninstaller may have a name or a directory of the user's choice.
    let is_unclaimed = |volume: &&PathBuf| !found.iter().any(|uninstaller| uninstaller.deletes(volume));
    let other = volumes.iter().filter(is_unclaimed).find_map(|volume| {
        let kind = KINDS
            .iter()
            .find(|kind| volume.starts_with(kind.deletes[0]) && volume.exists())?;
        Some(format!(
            "{} would delete volumes such as {}: run `engenho import volumes --move` on this machine",
            kind.title(),
            volume.display()
        ))
    });
    found.into_iter().filter_map(warning).chain(other).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const SCRIPT: &str = "#!/bin/sh\necho removed\n";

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
            "usr/bin/rke2-uninstall.sh",
        ] {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path();
            let script = put(root, name);
            let mark = put(root, "it's $data/pods.json");
            let runs = || std::process::Command::new("sh").arg(&script).output().unwrap().stdout == b"removed\n";
            for _ in 0..2 {
                assert!(guard(root, &mark, KUBELET.as_ref(), &[])[0].contains("a line that stops it"));
            }
            assert!(!runs());
            assert_eq!(fs::read_to_string(&script).unwrap().lines().count(), 3);
            fs::remove_file(&mark).unwrap();
            assert!(runs());
            assert_eq!(guard(root, &mark, &root.join("kubelet"), &[]), [""; 0]);
            assert_eq!(fs::read_to_string(&script).unwrap(), SCRIPT);
        }
    }

    #[test]
    fn adopted_volume_is_a_danger_with_any_kubelet_directory() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        put(root, "usr/local/bin/k3s-uninstall.sh");
        let warnings = |volume| guard(root, &root.join("mark"), root, &[put(root, volume)]);
        assert!(warnings("storage/pvc-1_shop_db")[0].contains("--move"));
        assert_eq!(warnings("storage/pvc-1"), [""; 0]);
    }

    #[test]
    fn kubeadm_counts_only_on_its_own_node_and_is_never_edited() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let program = put(root, "usr/bin/kubeadm");
        let warnings = || guard(root, &root.join("mark"), KUBELET.as_ref(), &[]);
        assert_eq!(warnings(), [""; 0]);
        put(root, "etc/kubernetes/kubelet.conf");
        assert!(warnings()[0].starts_with("`kubeadm reset` would delete /var/lib/kubelet"));
        assert_eq!(fs::read_to_string(program).unwrap(), SCRIPT);
    }
}
