//! The deprecated string form of seccomp and AppArmor profiles, which CRI clients may still send.

use engenho_cri::v1;
use engenho_cri::v1::security_profile::ProfileType;

use super::SpecError;

const LOCALHOST: &str = "localhost/";

/// Fills in each structured profile that is given only as a string. Otherwise the container would run unconfined.
pub(crate) fn normalize(security: &mut v1::LinuxContainerSecurityContext) -> Result<(), SpecError> {
    for (profile, text) in [
        (&mut security.seccomp, &security.seccomp_profile_path),
        (&mut security.apparmor, &security.apparmor_profile),
    ] {
        if profile.is_none() && !text.is_empty() {
            *profile = Some(parse(text)?);
        }
        if let Some(profile) = profile
            && let Some(name) = profile.localhost_ref.strip_prefix(LOCALHOST).map(str::to_owned)
        {
            profile.localhost_ref = name;
        }
    }
    Ok(())
}

fn parse(text: &str) -> Result<v1::SecurityProfile, SpecError> {
    let (kind, name) = match text {
        "unconfined" => (ProfileType::Unconfined, ""),
        "runtime/default" | "docker/default" => (ProfileType::RuntimeDefault, ""),
        _ if text.starts_with(LOCALHOST) => (ProfileType::Localhost, text),
        _ => return Err(SpecError::Profile(text.to_owned())),
    };
    Ok(v1::SecurityProfile {
        profile_type: kind.into(),
        localhost_ref: name.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_applies_only_without_a_structured_profile() {
        let mut security = v1::LinuxContainerSecurityContext {
            apparmor_profile: "localhost/own".to_owned(),
            seccomp_profile_path: "/no/prefix".to_owned(),
            seccomp: Some(v1::SecurityProfile::default()),
            ..Default::default()
        };
        normalize(&mut security).expect("profiles");
        assert_eq!(security.apparmor.take().expect("a profile").localhost_ref, "own");
        assert_eq!(security.seccomp.take(), Some(v1::SecurityProfile::default()));
        assert!(normalize(&mut security).is_err());
    }
}
