//! AppArmor: the default profile, and selection of a container's profile.

use std::io::{self, Write};
use std::process::{Command, Stdio};

use engenho_cri::v1::LinuxContainerSecurityContext;
use engenho_cri::v1::security_profile::ProfileType;

const DEFAULT: &str = "engenho-default";
/// Installed with AppArmor 3 and later.
const ABI_FILE: &str = "/etc/apparmor.d/abi/3.0";
/// The file through which profiles are loaded. Many system containers may not write to it.
const REPLACE_FILE: &str = "/sys/kernel/security/apparmor/.replace";
/// Rules of the default profile. Regardless of its capabilities, a container cannot mount, trace or signal host
/// processes, change host-wide kernel settings, or reach the kernel's crypto API or the hypervisor. See apparmor.d(5).
const RULES: &str = "
  file, network, unix, capability, umount,
  deny mount,
  deny network alg,
  deny network vsock,
  signal receive,
  signal send peer=@{profile_name}{,//&unconfined},
  ptrace (tracedby, readby),
  ptrace (trace, read) peer=@{profile_name}{,//&unconfined},

  deny /proc/* w,
  deny /proc/{kcore,sysrq-trigger} r,
  deny /proc/{acpi,asound,bus,driver,fs,irq,scsi}/** w,
  deny /proc/sys/{abi,debug,dev,fs,net,user,vm}/** w,
  deny /proc/sys/kernel/{[^s],s[^h]}** w,
  deny /sys/{[^f]*,fs/[^c]*}/** wkl,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwkl,
";

/// The reason that a container cannot get its profile.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProfileError {
    #[error("container requests an AppArmor profile, but AppArmor is not enabled on this node")]
    Disabled,
    #[error("default AppArmor profile is not loaded: {0}")]
    NoDefault(String),
    #[error("AppArmor profile {0} is not loaded: run apparmor_parser on this node")]
    NotLoaded(String),
    #[error("failed to load AppArmor profile {DEFAULT} with apparmor_parser: {0}")]
    Reload(#[source] io::Error),
}

/// State of AppArmor on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AppArmor {
    Off,
    /// Enabled, but the default profile failed to load with this error.
    WithoutDefault(String),
    On,
}

impl AppArmor {
    /// Loads the default profile into the kernel.
    pub(crate) fn load() -> Self {
        Self::after("--replace")
    }

    /// Dry run of [`AppArmor::load`].
    pub(crate) fn check() -> Self {
        let checked = Self::after("--skip-kernel-load");
        match std::fs::File::options().write(true).open(REPLACE_FILE) {
            Err(error) if checked == Self::On => {
                Self::WithoutDefault(format!("failed to open {REPLACE_FILE}: {error}"))
            }
            _ => checked,
        }
    }

    fn after(action: &str) -> Self {
        let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
        if !enabled.is_ok_and(|enabled| enabled.starts_with('Y')) {
            return Self::Off;
        }
        match run_parser(action) {
            Ok(()) => Self::On,
            Err(error) => Self::WithoutDefault(format!("failed to run apparmor_parser (package apparmor): {error}")),
        }
    }

    /// Returns the name of a container's profile, or an error if the requested one is unavailable.
    pub(crate) fn profile<'a>(
        &self,
        security: &'a LinuxContainerSecurityContext,
    ) -> Result<Option<&'a str>, ProfileError> {
        if security.privileged {
            return Ok(None);
        }
        let Some(asked) = &security.apparmor else {
            return Ok((*self == Self::On).then_some(DEFAULT));
        };
        match (asked.profile_type(), self) {
            (ProfileType::Unconfined, _) => Ok(None),
            (_, Self::Off) => Err(ProfileError::Disabled),
            (ProfileType::Localhost, _) => Ok(Some(&asked.localhost_ref)),
            (ProfileType::RuntimeDefault, Self::On) => Ok(Some(DEFAULT)),
            (ProfileType::RuntimeDefault, Self::WithoutDefault(why)) => Err(ProfileError::NoDefault(why.clone())),
        }
    }
}

/// Checks that a profile is loaded. The default one is loaded again if it has vanished: `aa-remove-unknown` and upgrades
/// of the apparmor package unload profiles that have no file.
pub(crate) fn ensure_loaded(name: &str) -> Result<(), ProfileError> {
    let Ok(profiles) = std::fs::read_to_string("/sys/kernel/security/apparmor/profiles") else {
        return Ok(());
    };
    ensure_among(&profiles, name, || run_parser("--replace"))
}

fn ensure_among(profiles: &str, name: &str, load_default: impl FnOnce() -> io::Result<()>) -> Result<(), ProfileError> {
    if !lacks(profiles, name) {
        return Ok(());
    }
    if name != DEFAULT {
        return Err(ProfileError::NotLoaded(name.to_owned()));
    }
    load_default().map_err(ProfileError::Reload)
}

fn lacks(profiles: &str, name: &str) -> bool {
    // The kernel also accepts labels that it does not list: `unconfined`, stacks and other spellings of a namespace.
    let is_plain = name != "unconfined" && !name.contains(['&', ':']);
    let is_it = |line: &str| line.rsplit_once(" (").is_some_and(|(loaded, _)| loaded == name);
    is_plain && !profiles.lines().any(is_it)
}

/// Returns the default profile. Without a pinned ABI, parser 4 on a recent kernel no longer counts Unix sockets as `network`.
fn profile_text(has_abi: bool) -> String {
    let abi = if has_abi { "abi <abi/3.0>,\n" } else { "" };
    format!("{abi}profile {DEFAULT} flags=(attach_disconnected, mediate_deleted) {{{RULES}}}\n")
}

fn run_parser(action: &str) -> io::Result<()> {
    let (profile, mut text) = io::pipe()?;
    text.write_all(profile_text(std::path::Path::new(ABI_FILE).exists()).as_bytes())?;
    drop(text);
    let done = Command::new("apparmor_parser")
        .args([action, "--skip-cache"])
        .stdin(profile)
        .stdout(Stdio::null())
        .output()?;
    match done.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&done.stderr).trim())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_profile_is_applied_or_rejected() {
        let machines = [AppArmor::Off, AppArmor::WithoutDefault(String::new()), AppArmor::On];
        for (asked, expected) in [
            (None, ["none", "none", DEFAULT]),
            (Some(ProfileType::Unconfined), ["none"; 3]),
            (Some(ProfileType::RuntimeDefault), ["refused", "refused", DEFAULT]),
            (Some(ProfileType::Localhost), ["refused", "own", "own"]),
        ] {
            let apparmor = asked.map(|kind| engenho_cri::v1::SecurityProfile {
                profile_type: kind.into(),
                localhost_ref: "own".into(),
            });
            let security = LinuxContainerSecurityContext {
                apparmor,
                ..Default::default()
            };
            let given = |machine: &AppArmor| {
                machine
                    .profile(&security)
                    .map_or("refused", |name| name.unwrap_or("none"))
            };
            assert_eq!(machines.each_ref().map(given), expected);
        }
    }

    #[test]
    fn only_unlisted_plain_names_are_missing() {
        for name in ["web", "web//&db", ":ns:web", "unconfined", "we"] {
            assert_eq!(lacks("db (complain)\nweb (enforce)\n", name), name == "we", "{name}");
        }
    }

    #[test]
    fn only_a_vanished_default_profile_is_loaded_again() {
        let ensure = |profiles, name| {
            let mut is_loaded = false;
            let load = || {
                is_loaded = true;
                Ok(())
            };
            (ensure_among(profiles, name, load).is_ok(), is_loaded)
        };
        assert_eq!(ensure("web (enforce)\n", DEFAULT), (true, true));
        assert_eq!(ensure("engenho-default (enforce)\n", DEFAULT), (true, false));
        assert_eq!(ensure("", "web"), (false, false));
        let failed = ensure_among("", DEFAULT, || Err(io::ErrorKind::NotFound.into()));
        assert!(matches!(failed, Err(ProfileError::Reload(_))));
    }
}
