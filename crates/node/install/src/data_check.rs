//! Checks that a binary and its settings can open a member's data. They only read, and use the code that the member
//! runs when it starts.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use engenho_cli::effective::EffectiveConfig;
use engenho_cli::output::{CommandError, clean, note};
use engenho_host::VERSION;
use engenho_host::data_dir::FOUNDING_FILE;
use engenho_host::identity::has_been_member;
use engenho_member::settings::{ClusterSettings, RequestedSettings};
use engenho_volume_agent::{Directories, datapath};
use foundation::failure::FailureKind;
use foundation::paths::Paths;
use revoada::member::TrustFileError;
use revoada::{MEMBER_FILE, MemberTrust, MembershipView};

use super::files::{BINARY, PACKAGED_BINARY};

/// Refuses data that this binary cannot open. Returns the member's view of its cluster, if it has a readable one.
pub(crate) fn check_own(data_dir: &Path, warnings: &mut Vec<String>) -> Result<Option<MembershipView>, CommandError> {
    let view = load_view(data_dir)?;
    match &view {
        Some(view) => ClusterSettings::of(view)
            .map(drop)
            .map_err(|error| refusal(data_dir, error))?,
        None if has_been_member(data_dir) => warnings.push(format!(
            "{} is missing or damaged, so the format level, the Kubernetes version and the signature were not checked",
            data_dir.join(MEMBER_FILE).display()
        )),
        None => {}
    }
    let volumes = Directories::new(data_dir);
    match engenho_replica_store::Store::new(&volumes.store).check_formats() {
        Err(error @ engenho_replica_store::Error::Version { .. }) => return Err(refusal(data_dir, error.into())),
        Err(error) => warnings.push(format!("the formats of the volumes were not checked: {error}")),
        Ok(()) => {}
    }
    datapath::check_record_formats(&volumes.state).map_err(|error| refusal(data_dir, error.into()))?;
    engenho_content::check_store_format(&Paths::new(data_dir).images)
        .map_err(|error| refusal(data_dir, error.into()))?;
    Ok(view)
}

/// Refuses settings that contradict those of the cluster, because the member would not start with them.
pub(crate) fn check_settings(
    data_dir: &Path,
    view: &MembershipView,
    settings: &EffectiveConfig,
) -> Result<(), CommandError> {
    // An interrupted first start has not recorded them yet.
    if data_dir.join(FOUNDING_FILE).exists() {
        return Ok(());
    }
    let requested = RequestedSettings::from_flags(|name| settings.values(name).join(","))?;
    let checked = requested.check(view.state().blocks());
    checked.map_err(|error| CommandError::from(error).with_kind(FailureKind::Refused))
}

/// Refuses this binary if the cluster has release keys, and none has signed it. Returns the signer's fingerprint.
pub(crate) fn check_signature(data_dir: &Path) -> Result<Option<String>, CommandError> {
    let own = engenho_upgrade::installed_path().context("failed to find this binary")?;
    let checked = engenho_upgrade::check_binary(data_dir, &own);
    checked.map_err(|error| CommandError::from(error).with_kind(FailureKind::Refused))
}

/// Returns a warning if this binary is not verified. Nothing shows whether a stopped member ran it before.
pub(crate) fn signature_warning(data_dir: &Path) -> Option<String> {
    let cause = check_signature(data_dir).err()?.message;
    Some(format!("the installed binary was not verified: {cause}"))
}

/// Refuses a package's binary that cannot open the data. A package has no manifest, so the signature is only a warning.
pub(crate) async fn check_other(binary: &Path, data_dir: &Path) -> Result<(), CommandError> {
    // Data that this binary cannot read is no reason to keep this binary.
    let Ok(Some(view)) = load_view(data_dir) else {
        return Ok(());
    };
    if let Err(error) = engenho_upgrade::check_binary(data_dir, binary) {
        let cause = CommandError::from(error).message;
        note(&format!("warning: the package was not verified: {}", clean(&cause)));
    }
    let checked = engenho_upgrade::check_replacement(binary, &view).await;
    checked.map_err(|error| CommandError::from(error).with_kind(FailureKind::Refused))
}

/// Returns the member's view of its cluster, if it has a readable one.
pub(super) fn load_view(data_dir: &Path) -> Result<Option<MembershipView>, CommandError> {
    match MemberTrust::load(&revoada_log::OsDisk, &data_dir.join(MEMBER_FILE)) {
        Ok(stored) => Ok(stored.map(|(view, _)| view)),
        Err(TrustFileError::Io { source, .. }) if source.kind() == ErrorKind::Unsupported => {
            Err(refusal(data_dir, source.into()))
        }
        // The member rebuilds it from the Raft log.
        Err(TrustFileError::Io { source, .. }) if source.kind() == ErrorKind::InvalidData => Ok(None),
        Err(error) => Err(anyhow::Error::from(error)
            .context("failed to read the member file")
            .into()),
    }
}

fn refusal(data_dir: &Path, cause: anyhow::Error) -> CommandError {
    let own = engenho_upgrade::installed_path().unwrap_or_default();
    let hint = match [BINARY, PACKAGED_BINARY].iter().any(|path| own == Path::new(path)) {
        true => format!(
            "put the release that the cluster runs back at {} before the member restarts",
            own.display()
        ),
        false => {
            "run `install` of the release that the cluster runs, and pin that release in your automation".to_owned()
        }
    };
    let message = format!(
        "this binary (engenho {VERSION}) cannot open the data in {}, so nothing was changed: {}",
        data_dir.display(),
        CommandError::from(cause).message
    );
    CommandError::new(FailureKind::Refused, message, hint)
}
