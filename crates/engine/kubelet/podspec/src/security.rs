//! Effective security context of a container: user, groups, capabilities, SELinux and masked paths.

use engenho_cri::v1::{Capability, Int64Value, LinuxContainerSecurityContext, SeLinuxOption, SupplementalGroupsPolicy};
use k8s_openapi::api::core::v1::{Capabilities, Container, Pod, SELinuxOptions, SecurityContext};

use crate::context::PodContext;
use crate::error::SpecError;
use crate::pods;
use crate::profiles;

/// Paths masked by default, because they expose host information.
const MASKED_PATHS: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
/// Paths that are read-only by default, because writes would affect the host.
const READ_ONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The `USER` of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageUser {
    /// A numeric UID; 0 if the image sets no user.
    Id(i64),
    /// A user name, which only the image's `/etc/passwd` resolves.
    Name(String),
}

impl ImageUser {
    /// Extracts the user from a CRI image status.
    pub fn of(image: &engenho_cri::v1::Image) -> Self {
        match &image.uid {
            Some(id) => Self::Id(id.value),
            None if image.username.is_empty() => Self::Id(0),
            None => Self::Name(image.username.clone()),
        }
    }
}

/// Returns a container's security context with unset fields taken from the pod's. seccomp and AppArmor profiles are
/// merged separately.
pub fn effective(pod: &Pod, container: &Container) -> SecurityContext {
    let own = container.security_context.clone().unwrap_or_default();
    let Some(shared) = &pods::spec(pod).security_context else {
        return own;
    };
    SecurityContext {
        se_linux_options: own.se_linux_options.or_else(|| shared.se_linux_options.clone()),
        run_as_user: own.run_as_user.or(shared.run_as_user),
        run_as_group: own.run_as_group.or(shared.run_as_group),
        run_as_non_root: own.run_as_non_root.or(shared.run_as_non_root),
        ..own
    }
}

/// Enforces `runAsNonRoot`: rejects a container that would run as root or whose UID is unknown.
pub(crate) fn verify_non_root(pod: &Pod, container: &Container, user: &ImageUser) -> Result<(), SpecError> {
    let context = effective(pod, container);
    if context.run_as_non_root != Some(true) {
        return Ok(());
    }
    let (pod, container) = (pods::described(pod), container.name.clone());
    match (context.run_as_user, user) {
        (Some(0), _) => Err(SpecError::RootAsked { pod, container }),
        (Some(_), _) => Ok(()),
        (None, ImageUser::Name(user)) => Err(SpecError::NamedUser {
            user: user.clone(),
            pod,
            container,
        }),
        (None, ImageUser::Id(0)) => Err(SpecError::RootImage { pod, container }),
        (None, ImageUser::Id(id)) if i32::try_from(*id).is_ok_and(|id| id > 0) => Ok(()),
        (None, ImageUser::Id(id)) => Err(SpecError::BadUser {
            user: *id,
            pod,
            container,
        }),
    }
}

/// Builds the CRI security context of a container.
///
/// Older runtimes understand only the deprecated `apparmor_profile` field.
pub(crate) fn security_context(
    context: &PodContext<'_>,
    container: &Container,
    user: &ImageUser,
) -> Result<LinuxContainerSecurityContext, SpecError> {
    let effective = effective(context.pod, container);
    let unmasked = effective.proc_mount.as_deref() == Some("Unmasked");
    let paths = |usual: &[&str], more: &[String]| match unmasked {
        true => Vec::new(),
        false => usual
            .iter()
            .map(ToString::to_string)
            .chain(more.iter().cloned())
            .collect(),
    };
    let (run_as_user, run_as_username) = match (effective.run_as_user, user) {
        (Some(id), _) | (None, &ImageUser::Id(id)) => (Some(Int64Value { value: id }), String::new()),
        (None, ImageUser::Name(name)) => (None, name.clone()),
    };
    let (apparmor, old_apparmor) = profiles::apparmor(context.pod, container)?;
    Ok(LinuxContainerSecurityContext {
        capabilities: effective.capabilities.map(capabilities),
        privileged: effective.privileged == Some(true),
        namespace_options: Some(context.namespaces()?),
        selinux_options: effective.se_linux_options.as_ref().map(selinux),
        run_as_user,
        run_as_username,
        run_as_group: effective.run_as_group.map(|value| Int64Value { value }),
        readonly_rootfs: effective.read_only_root_filesystem == Some(true),
        supplemental_groups: groups(context, false),
        supplemental_groups_policy: groups_policy(context.pod)?,
        no_new_privs: effective.allow_privilege_escalation == Some(false),
        masked_paths: paths(&MASKED_PATHS, &context.node.masked_paths),
        readonly_paths: paths(&READ_ONLY_PATHS, &[]),
        seccomp: Some(profiles::seccomp(context, container)?),
        apparmor,
        apparmor_profile: old_apparmor,
        ..LinuxContainerSecurityContext::default()
    })
}

/// Returns the supplementary groups. For the sandbox, volume groups precede the pod's, as upstream orders them.
pub(crate) fn groups(context: &PodContext<'_>, of_sandbox: bool) -> Vec<i64> {
    let shared = pods::spec(context.pod).security_context.as_ref();
    let own = shared
        .and_then(|shared| shared.supplemental_groups.as_deref())
        .unwrap_or_default();
    let (second, third) = match of_sandbox {
        true => (context.groups, own),
        false => (own, context.groups),
    };
    let first = shared.and_then(|shared| shared.fs_group);
    first
        .into_iter()
        .chain(second.iter().copied())
        .chain(third.iter().copied())
        .collect()
}

/// Converts `supplementalGroupsPolicy`, which decides whether the image's groups are merged in.
pub(crate) fn groups_policy(pod: &Pod) -> Result<i32, SpecError> {
    let shared = pods::spec(pod).security_context.as_ref();
    match shared.and_then(|shared| shared.supplemental_groups_policy.as_deref()) {
        None | Some("Merge") => Ok(SupplementalGroupsPolicy::Merge as i32),
        Some("Strict") => Ok(SupplementalGroupsPolicy::Strict as i32),
        Some(other) => Err(SpecError::GroupsPolicy(other.to_owned())),
    }
}

/// Converts SELinux options to their CRI form.
pub(crate) fn selinux(options: &SELinuxOptions) -> SeLinuxOption {
    let text = |part: &Option<String>| part.clone().unwrap_or_default();
    SeLinuxOption {
        user: text(&options.user),
        role: text(&options.role),
        r#type: text(&options.type_),
        level: text(&options.level),
    }
}

fn capabilities(capabilities: Capabilities) -> Capability {
    Capability {
        add_capabilities: capabilities.add.unwrap_or_default(),
        drop_capabilities: capabilities.drop.unwrap_or_default(),
        add_ambient_capabilities: Vec::new(),
    }
}

#[cfg(test)]
#[path = "security_tests.rs"]
mod tests;
