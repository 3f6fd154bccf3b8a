//! The guard against `install` of releases 0.2.0 and 0.3.0, which replace the binary without a look at the format level.
//!
//! Before they change anything, both read the configuration that `uninstall` saves in the data directory, and they stop
//! if that file is not UTF-8. While the data has a level that neither opens, the file therefore starts with [`GUARD`].
//! The member maintains it, because the level rises without a run of `install`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use engenho_cli::global::CONFIG_FILE;
use foundation::{file, input};
use futures_util::future::BoxFuture;
use revoada::{Member, MembershipView};
use revoada_core::format;

/// File in the data directory to which `uninstall` moves the configuration, and from which `install` restores it.
pub(crate) const FILE: &str = "uninstalled-config.toml";

/// Ends with the only byte of the file that is not UTF-8, and a line break.
const GUARD: &[u8] = b"# Do not remove this file. It makes `engenho install` of 0.3.0 and earlier stop with\n\
    # \"is not UTF-8 text\", because those releases cannot open the data in this directory.\n\
    # Install the release that the cluster runs.\n# \xff\n";

/// The content of [`FILE`].
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct SavedFile {
    pub is_guard: bool,
    /// The configuration of an uninstalled member.
    pub configuration: Option<String>,
}

impl SavedFile {
    /// Reads the file in a data directory. A missing one is empty.
    pub(crate) fn read(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join(FILE);
        let content = match input::read(&path, 2 * input::MIB) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            read => read.with_context(|| format!("failed to read {}", path.display()))?,
        };
        Self::decode(&content).with_context(|| format!("{} is damaged: remove it", path.display()))
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let end = content.windows(2).position(|pair| pair == b"\xff\n");
        let text = std::str::from_utf8(&content[end.map_or(0, |at| at + 2)..]).ok()?;
        Some(Self {
            is_guard: end.is_some(),
            configuration: Some(text.to_owned()).filter(|text| !text.is_empty()),
        })
    }

    /// Returns the bytes of the file. If there are none, the file must not exist.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let guard = if self.is_guard { GUARD } else { &[] };
        [guard, self.configuration.as_deref().unwrap_or_default().as_bytes()].concat()
    }

    /// Replaces or removes the file in a data directory.
    pub(crate) fn write(&self, data_dir: &Path) -> Result<()> {
        let (path, content) = (data_dir.join(FILE), self.encode());
        let written = match content.is_empty() {
            true if !path.exists() => Ok(()),
            true => std::fs::remove_file(&path),
            false => file::replace(&path, content, file::PRIVATE),
        };
        written.with_context(|| format!("failed to write {}", path.display()))
    }
}

/// Returns whether the cluster's level is above that of 0.3.0. A guard at level 5 would also stop a valid rollback.
pub(crate) fn is_needed(view: &MembershipView) -> bool {
    view.state().level() > format::APPLICATION
}

/// Returns whether `install` can find the member with this data directory and configuration file.
pub fn is_installed(data_dir: &Path, configuration: Option<&Path>) -> bool {
    configuration == Some(Path::new(CONFIG_FILE)) || data_dir.ends_with("var/lib/engenho")
}

/// Adds or removes the guard, and keeps a saved configuration.
pub(crate) fn set(data_dir: &Path, is_guard: bool) -> Result<()> {
    let saved = SavedFile::read(data_dir)?;
    match saved.is_guard == is_guard {
        true => Ok(()),
        false => SavedFile { is_guard, ..saved }.write(data_dir),
    }
}

/// Brings the guard up to date, and returns the task that keeps it so.
pub fn follow(member: &Member, data_dir: &Path) -> BoxFuture<'static, ()> {
    let (mut views, data_dir) = (member.watch_membership_view(), data_dir.to_owned());
    let update = move |is_guard: bool| {
        let updated = set(&data_dir, is_guard);
        if let Err(error) = &updated {
            tracing::warn!(error = %format!("{error:#}"), "failed to update the guard against older installers");
        }
        updated.ok().map(|()| is_guard)
    };
    let mut stored = update(is_needed(&views.borrow_and_update()));
    Box::pin(async move {
        while views.changed().await.is_ok() {
            let is_guard = is_needed(&views.borrow_and_update());
            if stored != Some(is_guard) {
                let update = update.clone();
                let updated = tokio::task::spawn_blocking(move || update(is_guard)).await;
                stored = updated.ok().flatten();
            }
        }
        std::future::pending::<()>().await;
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn file_round_trips_and_only_a_guard_is_not_utf8(is_guard: bool, configuration in prop::option::of("(?s).+")) {
            let saved = SavedFile { is_guard, configuration };
            let content = saved.encode();
            prop_assert_eq!(std::str::from_utf8(&content).is_err(), is_guard);
            prop_assert_eq!(SavedFile::decode(&content), Some(saved));
        }
    }
}
