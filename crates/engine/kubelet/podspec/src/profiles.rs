//! Selection of seccomp and AppArmor profiles from security context fields and legacy annotations.

use engenho_cri::v1::SecurityProfile;
use engenho_cri::v1::security_profile::ProfileType;
use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};

use crate::context::PodContext;
use crate::error::SpecError;
use crate::pods;

/// Prefix of the legacy AppArmor annotation; the container name follows.
const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
const OLD_DEFAULT: &str = "runtime/default";
const OLD_UNCONFINED: &str = "unconfined";
const OLD_LOCAL: &str = "localhost/";

pub(crate) fn profile(kind: ProfileType, name: String) -> SecurityProfile {
    SecurityProfile {
        profile_type: kind as i32,
        localhost_ref: name,
    }
}

/// Returns a container's seccomp profile: its own, else the pod's, else the node default.
pub(crate) fn seccomp(context: &PodContext<'_>, container: &Container) -> Result<SecurityProfile, SpecError> {
    let own = container
        .security_context
        .as_ref()
        .and_then(|own| own.seccomp_profile.as_ref());
    let shared = pods::spec(context.pod).security_context.as_ref();
    let wanted = own.or_else(|| shared.and_then(|shared| shared.seccomp_profile.as_ref()));
    let Some(wanted) = wanted else {
        let kind = match context.node.seccomp_default {
            true => ProfileType::RuntimeDefault,
            false => ProfileType::Unconfined,
        };
        return Ok(profile(kind, String::new()));
    };
    Ok(match wanted.type_.as_str() {
        "RuntimeDefault" => profile(ProfileType::RuntimeDefault, String::new()),
        "Localhost" => {
            let name = wanted.localhost_profile.as_deref().filter(|name| !name.is_empty());
            let file = context.node.seccomp_root.join(name.ok_or(SpecError::NoSeccompName)?);
            profile(ProfileType::Localhost, file.to_string_lossy().into_owned())
        }
        _ => profile(ProfileType::Unconfined, String::new()),
    })
}

/// Returns the requested AppArmor profile: the container's field, else the pod's annotation, else the pod's field.
pub(crate) fn wanted_apparmor(pod: &Pod, container: &Container) -> Option<AppArmorProfile> {
    let own = container
        .security_context
        .as_ref()
        .and_then(|own| own.app_armor_profile.clone());
    let shared = pods::spec(pod).security_context.as_ref();
    own.or_else(|| annotated(pod, &container.name))
        .or_else(|| shared.and_then(|shared| shared.app_armor_profile.clone()))
}

fn annotated(pod: &Pod, container: &str) -> Option<AppArmorProfile> {
    let annotations = pod.metadata.annotations.as_ref()?;
    let value = annotations.get(&format!("{ANNOTATION}{container}"))?;
    let (kind, name) = match value.as_str() {
        OLD_DEFAULT => ("RuntimeDefault", None),
        OLD_UNCONFINED => ("Unconfined", None),
        other => ("Localhost", Some(other.strip_prefix(OLD_LOCAL)?.to_owned())),
    };
    Some(AppArmorProfile {
        type_: kind.to_owned(),
        localhost_profile: name,
    })
}

/// Returns whether the pod requires AppArmor to be enabled on the host.
pub(crate) fn needs_apparmor(pod: &Pod) -> bool {
    let is_confined = |profile: Option<&AppArmorProfile>| profile.is_some_and(|one| one.type_ != "Unconfined");
    let spec = pods::spec(pod);
    let shared = spec.security_context.as_ref();
    let of_container = |container: &Container| {
        let own = container.security_context.as_ref();
        is_confined(own.and_then(|own| own.app_armor_profile.as_ref()))
    };
    let annotations = pod.metadata.annotations.iter().flatten();
    let mut annotated = annotations.filter(|(key, _)| key.starts_with(ANNOTATION));
    is_confined(shared.and_then(|shared| shared.app_armor_profile.as_ref()))
        || spec
            .containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
            .any(of_container)
        || annotated.any(|(_, value)| value != OLD_UNCONFINED)
}

/// Returns the AppArmor profile as a CRI `SecurityProfile` and as the legacy string for older runtimes.
pub(crate) fn apparmor(pod: &Pod, container: &Container) -> Result<(Option<SecurityProfile>, String), SpecError> {
    let Some(wanted) = wanted_apparmor(pod, container) else {
        return Ok((None, String::new()));
    };
    let (kind, name, old) = match wanted.type_.as_str() {
        "RuntimeDefault" => (ProfileType::RuntimeDefault, String::new(), OLD_DEFAULT.to_owned()),
        "Unconfined" => (ProfileType::Unconfined, String::new(), OLD_UNCONFINED.to_owned()),
        "Localhost" => {
            let name = wanted.localhost_profile.ok_or(SpecError::NoAppArmorName)?;
            let old = format!("{OLD_LOCAL}{name}");
            (ProfileType::Localhost, name, old)
        }
        other => return Err(SpecError::AppArmorType(other.to_owned())),
    };
    Ok((Some(profile(kind, name)), old))
}
