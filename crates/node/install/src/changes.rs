//! The differences between the installed files and the wanted ones.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_cli::global::CONFIG_FILE;
use foundation::input;
use revoada_core::release::MANIFEST_BYTES_MAX;
use serde::Serialize;

use super::files::{ENVIRONMENT, MANIFEST, Root, SIGNATURE, has_content};
use super::settings::{self, Configuration, SettingChange};
use crate::install_guard::{self, SavedFile};

/// The subject of a change. Scripts rely on the serialised names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Kind {
    Binary,
    /// The signed manifest of the binary, or its signature.
    Manifest,
    Ticket,
    JoinSecret,
    Environment,
    Configuration,
    SavedConfiguration,
    Unit,
    /// A drop-in that orders the unit after VPNs and network shares.
    Ordering,
    /// The symlink that starts the service at boot.
    BootLink,
    Service,
}

/// The verb of a change. Scripts rely on the serialised names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    Create,
    Update,
    Chmod,
    Remove,
    Start,
    Restart,
}

enum Edit {
    Write(Vec<u8>, u32),
    Chmod(u32),
    Link(&'static str),
    Remove,
}

/// A change of one file. Its content is never serialised, because it can be secret.
#[derive(Serialize)]
pub(crate) struct Change {
    pub action: Action,
    pub kind: Kind,
    pub path: PathBuf,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<SettingChange>,
    #[serde(skip)]
    edit: Edit,
}

/// Changes, in the order in which they are made. Each method adds one only if the file differs.
#[derive(Default)]
pub(crate) struct Changes(Vec<Change>);

impl Changes {
    fn add(&mut self, action: Action, kind: Kind, path: &Path, edit: Edit) {
        let (path, settings) = (path.to_owned(), Vec::new());
        self.0.push(Change {
            action,
            kind,
            path,
            settings,
            edit,
        });
    }

    /// Wants a file with this content. An existing mode stays, unless a program cannot run or a credential is exposed.
    pub(crate) fn file(&mut self, root: &Root, kind: Kind, path: impl AsRef<Path>, content: Vec<u8>, mode: u32) {
        let (path, target) = (path.as_ref(), root.target(&path));
        let Ok(found) = target.metadata().map(|found| found.permissions().mode()) else {
            return self.add(Action::Create, kind, path, Edit::Write(content, mode));
        };
        let is_exposed = matches!(kind, Kind::Ticket | Kind::JoinSecret) && found & 0o077 != 0;
        if !has_content(&target, &content) {
            self.add(Action::Update, kind, path, Edit::Write(content, mode));
        } else if is_exposed || mode & !found & 0o100 != 0 {
            self.add(Action::Chmod, kind, path, Edit::Chmod(mode));
        }
    }

    /// Wants a copy of this binary's manifest, if it has one, so that the installed binary can be verified again.
    pub(crate) fn manifest(&mut self, root: &Root) {
        let own = engenho_upgrade::installed_path().ok();
        let read = |path: &Path| input::read(path, MANIFEST_BYTES_MAX as u64).ok();
        if let Some(path) = own.and_then(|own| engenho_upgrade::find_manifest(&own))
            && let (Some(text), Some(signature)) = (read(&path), read(&path.with_added_extension("sig")))
        {
            self.file(root, Kind::Manifest, MANIFEST, text, 0o644);
            self.file(root, Kind::Manifest, SIGNATURE, signature, 0o644);
        }
    }

    /// Wants no file at `path`.
    pub(crate) fn remove(&mut self, root: &Root, kind: Kind, path: impl AsRef<Path>) {
        if root.path(&path).symlink_metadata().is_ok() {
            self.add(Action::Remove, kind, path.as_ref(), Edit::Remove);
        }
    }

    /// Wants the symlink that enables the service.
    pub(crate) fn link(&mut self, root: &Root, path: &str, target: &'static str) {
        let action = match fs::read_link(root.path(path)) {
            Ok(found) if found == Path::new(target) => return,
            Ok(_) => Action::Update,
            Err(_) => Action::Create,
        };
        self.add(action, Kind::BootLink, Path::new(path), Edit::Link(target));
    }

    /// Wants the proxy variables of this process in the service's environment.
    pub(crate) fn environment(&mut self, root: &Root) -> Result<()> {
        let existing = root.read(ENVIRONMENT)?.unwrap_or_default();
        let wanted = settings::environment(&existing, |name| std::env::var(name).ok().filter(|_| root.is_live()))?;
        if !wanted.lines().eq(existing.lines()) {
            self.file(root, Kind::Environment, ENVIRONMENT, wanted.into_bytes(), 0o600);
        }
        Ok(())
    }

    /// Wants these settings. A file that has them stays as it is written, so that a template does not flap.
    pub(crate) fn configuration(&mut self, root: &Root, wanted: &Configuration) -> Result<()> {
        let installed = root.read(CONFIG_FILE)?;
        let settings = wanted.changes_from(&Configuration::new(installed.as_deref())?);
        if installed.is_none() || !settings.is_empty() {
            self.0.push(Change {
                action: installed.map_or(Action::Create, |_| Action::Update),
                kind: Kind::Configuration,
                path: CONFIG_FILE.into(),
                settings,
                edit: Edit::Write(wanted.render().into_bytes(), 0o600),
            });
        }
        Ok(())
    }

    /// Wants no configuration in the file that `uninstall` leaves in the data directory.
    pub(crate) fn saved_file(&mut self, root: &Root, data_dir: &Path, is_guard: bool) {
        let wanted = SavedFile {
            is_guard,
            configuration: None,
        };
        let path = data_dir.join(install_guard::FILE);
        match is_guard {
            true => self.file(root, Kind::SavedConfiguration, path, wanted.encode(), 0o600),
            false => self.remove(root, Kind::SavedConfiguration, path),
        }
    }

    pub(crate) fn all(&self) -> &[Change] {
        &self.0
    }

    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.0.iter().any(|change| change.kind == kind)
    }

    /// Returns whether a file of this kind gets new content.
    pub(crate) fn writes(&self, kind: Kind) -> bool {
        let is_written = |change: &Change| change.kind == kind && matches!(change.edit, Edit::Write(..));
        self.0.iter().any(is_written)
    }

    /// Returns whether a file changes that the member reads when it starts.
    pub(crate) fn need_restart(&self) -> bool {
        let is_read = |change: &Change| {
            matches!(change.edit, Edit::Write(..)) && !matches!(change.kind, Kind::SavedConfiguration | Kind::Ordering)
        };
        self.0.iter().any(is_read)
    }

    pub(crate) fn apply(&self, root: &Root) -> Result<()> {
        self.0.iter().try_for_each(|Change { path, edit, .. }| match edit {
            Edit::Write(content, mode) => root.write(path, content, *mode),
            Edit::Chmod(mode) => fs::set_permissions(root.target(path), Permissions::from_mode(*mode))
                .with_context(|| format!("failed to set the mode of {}", path.display())),
            Edit::Link(target) => root.link(path, target),
            Edit::Remove => root.remove(path),
        })
    }
}
