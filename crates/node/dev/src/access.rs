//! The user's access to a development cluster: kubeconfigs that are readable without sudo, and the next steps.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use engenho_cli::sudo::{PinnedPath, SudoUser};
use engenho_pki::write_private;
use tempfile::TempDir;

/// Copies of the members' kubeconfigs for the user who ran sudo. The members' directories stay closed to that user.
pub(super) struct UserKubeconfigs {
    user: SudoUser,
    cluster_dir: PathBuf,
    /// Belongs to the user, because `kubectl config` creates a lock file in it.
    dir: TempDir,
    /// The text that was last copied, by member. The user's edits stay until it changes.
    copied: BTreeMap<String, String>,
}

impl UserKubeconfigs {
    /// Creates the directory of the copies, which is removed on drop.
    pub(crate) fn new(user: SudoUser, cluster_dir: &Path) -> io::Result<Self> {
        let mode = Permissions::from_mode(0o700);
        let dir = tempfile::Builder::new()
            .prefix("engenho-dev-")
            .permissions(mode)
            .tempdir()?;
        lchown(dir.path(), Some(user.uid), Some(user.gid))?;
        Ok(Self {
            user,
            cluster_dir: cluster_dir.canonicalize()?,
            dir,
            copied: BTreeMap::new(),
        })
    }

    /// Returns the directory of the copies.
    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Copies a member's kubeconfig if it is new or was renewed, and returns the path of the copy. Fails with
    /// `UnexpectedEof` until the member has written it.
    pub(crate) fn refresh(&mut self, member: &str) -> io::Result<PathBuf> {
        let text = PinnedPath::open(&self.cluster_dir.join(member).join("admin.kubeconfig"), false)?.read()?;
        if text.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.write(member, text)
    }

    /// Writes the kubeconfig `name` as the user if its text has changed, and returns its path.
    pub(crate) fn write(&mut self, name: &str, text: String) -> io::Result<PathBuf> {
        let path = self.dir.path().join(format!("{name}.kubeconfig"));
        if self.copied.get(name) != Some(&text) {
            let (target, content) = (path.clone(), text.clone());
            self.user.run(move || write_private(&target, content.as_bytes()))??;
            self.copied.insert(name.to_owned(), text);
        }
        Ok(path)
    }
}

/// Quotes a path for a shell, if it needs that.
pub(super) fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    match text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        true => text.into_owned(),
        false => engenho_cli::output::shell_quoted(&text),
    }
}

/// Returns the word that runs this program from any directory, also if it is not installed.
pub(super) fn program() -> String {
    let invoked = PathBuf::from(std::env::args_os().next().unwrap_or_else(|| "engenho".into()));
    match invoked.components().count() {
        1 => shell_word(&invoked),
        _ => shell_word(&std::path::absolute(&invoked).unwrap_or(invoked)),
    }
}

/// Returns the prefix that gives the user's next command the rights of this one.
pub(super) fn sudo() -> &'static str {
    if SudoUser::current().is_some() { "sudo " } else { "" }
}

/// Makes the commands in a hint work as printed.
pub(super) fn runnable(hint: &str) -> String {
    hint.replace("`engenho ", &format!("`{}{} ", sudo(), program()))
}

/// Returns the commands to try once the members are ready.
pub(super) fn next_steps(kubeconfig: &Path, data_dir: &Path, has_pods: bool, needs_sudo: bool) -> String {
    let program = program();
    let kubeconfig = shell_word(kubeconfig);
    let (sudo, data_dir) = (if needs_sudo { "sudo " } else { "" }, shell_word(data_dir));
    let mut steps = vec![
        format!("export KUBECONFIG={kubeconfig}"),
        "kubectl get nodes".to_owned(),
        format!("{program} ui --kubeconfig {kubeconfig}"),
        format!("{sudo}{program} status --data-dir {data_dir}"),
    ];
    if has_pods {
        steps.push(format!("{sudo}{program} image import FILE.tar --data-dir {data_dir}"));
    }
    format!("\nNext steps, in another terminal:\n  {}", steps.join("\n  "))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn next_steps_can_be_pasted_into_a_shell() {
        let steps = next_steps(Path::new("/k"), Path::new("/ana's dir/n1"), false, true);
        assert!(steps.contains("export KUBECONFIG=/k\n") && steps.contains("  sudo "));
        assert!(steps.ends_with(r"status --data-dir '/ana'\''s dir/n1'"), "{steps}");
    }

    #[test]
    fn copy_is_private_follows_renewals_and_is_removed() {
        if !rustix::process::geteuid().is_root() {
            println!("skipped: it needs root");
            return;
        }
        let cluster = tempfile::tempdir().unwrap();
        let user = SudoUser {
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
        };
        let mut copies = UserKubeconfigs::new(user, cluster.path()).unwrap();
        fs::create_dir(cluster.path().join("n1")).unwrap();
        assert!(copies.refresh("n1").is_err());
        for text in ["first", "renewed"] {
            fs::write(cluster.path().join("n1/admin.kubeconfig"), text).unwrap();
            assert_eq!(fs::read_to_string(copies.refresh("n1").unwrap()).unwrap(), text);
        }
        let path = copies.refresh("n1").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::write(&path, "edited").unwrap();
        assert_eq!(fs::read_to_string(copies.refresh("n1").unwrap()).unwrap(), "edited");
        drop(copies);
        assert!(!path.exists());
    }
}
