//! The join secret of an installation. The service reads a private copy, because the given one can be a variable, a pipe
//! or a file that others can read.

use std::path::Path;

use engenho_cli::effective::EffectiveConfig;
use engenho_cli::join_secret::{self, JoinSecretFlags, UNKNOWN_SECRET_HINT, VARIABLE, unknown_secret};
use engenho_cli::output::CommandError;
use foundation::failure::FailureKind;
use foundation::input;
use revoada::MembershipView;
use revoada_core::join_secret::JoinSecret;

use super::changes::{Changes, Kind};
use super::files::{JOIN_SECRET, Root};

/// Returns whether the command was given a secret to store. A member needs none, so its file may be gone.
pub(crate) fn is_given(file: Option<&Path>, is_member: bool) -> bool {
    let is_usable = |file: &Path| !is_member || file == Path::new("-") || file.exists();
    std::env::var_os(VARIABLE).is_some() || file.is_some_and(is_usable)
}

/// Reads the given secret, checks it together with the peers in the `merged` flags, and wants its copy. Returns it.
pub(crate) fn store(
    root: &Root,
    file: Option<&Path>,
    mut merged: JoinSecretFlags,
    settings: &EffectiveConfig,
    changes: &mut Changes,
) -> Result<Option<JoinSecret>, CommandError> {
    merged.join_secret_file = file.map(|file| match file.to_str() {
        Some("-") => "/dev/stdin".into(),
        Some(JOIN_SECRET) => root.path(JOIN_SECRET),
        _ => file.to_owned(),
    });
    let loaded = join_secret::load(&merged, settings)?;
    if let Some(loaded) = &loaded {
        changes.file(
            root,
            Kind::JoinSecret,
            JOIN_SECRET,
            content(root, &loaded.secret),
            0o600,
        );
    }
    Ok(loaded.map(|loaded| loaded.secret))
}

/// Refuses a secret that a cluster of one does not know: it would be ready, and never meet the other machines. A member
/// of a larger cluster may only have missed the secret's addition, so it gets a warning.
pub(crate) fn check(view: &MembershipView, secret: &JoinSecret) -> Result<Option<String>, CommandError> {
    match unknown_secret(view, secret) {
        Some(cause) if view.members().len() == 1 => Err(CommandError::new(
            FailureKind::Refused,
            format!("{cause}, so nothing was changed"),
            UNKNOWN_SECRET_HINT,
        )),
        unknown => Ok(unknown.map(|cause| format!("{cause}; {UNKNOWN_SECRET_HINT}"))),
    }
}

/// Returns the content of the copy. One that has this secret stays as it is written.
fn content(root: &Root, secret: &JoinSecret) -> Vec<u8> {
    let path = root.target(JOIN_SECRET);
    let is_stored = join_secret::from_file(&path).is_ok_and(|stored| stored.id() == secret.id());
    let stored = input::read(&path, input::MIB).ok().filter(|_| is_stored);
    stored.unwrap_or_else(|| format!("{}\n", secret.encode()).into_bytes())
}
