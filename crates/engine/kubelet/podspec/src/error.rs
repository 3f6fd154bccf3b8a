//! Why a pod cannot be put into the words of a runtime.

use engenho_apimachinery::quote::go_quoted;

/// What is wrong with a pod, or with what it refers to. The texts are upstream's: users search for them, and they are
/// the message of the waiting reason `CreateContainerConfigError`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// A ConfigMap that isn't there.
    #[error("configmap {} not found", go_quoted(.0))]
    NoConfigMap(String),
    /// A Secret that isn't there.
    #[error("secret {} not found", go_quoted(.0))]
    NoSecret(String),
    /// A ConfigMap or Secret without the key that is asked for.
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    NoKey {
        /// `ConfigMap` or `Secret`.
        kind: &'static str,
        /// Namespace of the object.
        namespace: String,
        /// Name of the object.
        name: String,
        /// The key that it lacks.
        key: String,
    },
    /// A field of a version of Pods that there isn't.
    #[error("unsupported pod version: {0}")]
    Version(String),
    /// A field that cannot be told to containers.
    #[error("field label not supported: {0}")]
    Field(String),
    /// A key of a field that has none.
    #[error("field label does not support subscript: {0}")]
    Subscript(String),
    /// A field that can be told, but not like this.
    #[error("unsupported fieldPath: {0}")]
    FieldPath(String),
    /// The node's own address is asked for and not known.
    #[error("failed to get the addresses of node {}", go_quoted(.0))]
    NoNodeAddress(String),
    /// A container by whose name resources are asked for.
    #[error("container {0} not found")]
    NoContainer(String),
    /// A resource that cannot be told to containers.
    #[error("unsupported container resource : {0}")]
    Resource(String),
    /// Variables in `subPathExpr` that are not set.
    #[error("missing value for {}", .0.join(", "))]
    NoValue(Vec<String>),
    /// A sub path from the root.
    #[error("error SubPath `{0}` must not be an absolute path")]
    AbsoluteSubPath(String),
    /// A sub path that leads out of its volume.
    #[error("unable to provision SubPath `{0}`: must not contain '..'")]
    Backsteps(String),
    /// A sub path that was not prepared.
    #[error("failed to prepare subPath for volumeMount {} of container {}", go_quoted(.volume), go_quoted(.container))]
    NoSubPath {
        /// The volume.
        volume: String,
        /// The container.
        container: String,
    },
    /// A volume that a container mounts and that is not there.
    #[error("cannot find volume {} to mount into container {}", go_quoted(.volume), go_quoted(.container))]
    NoVolume {
        /// The volume.
        volume: String,
        /// The container.
        container: String,
    },
    /// A block device that a container uses and that is not there.
    #[error("cannot find volume {} to pass into container {}", go_quoted(.volume), go_quoted(.container))]
    NoDevice {
        /// The volume.
        volume: String,
        /// The container.
        container: String,
    },
    /// A device whose place in the container is not clear.
    #[error("error DevicePath `{0}` must be an absolute path")]
    DevicePath(String),
    /// A way of mount propagation that there isn't.
    #[error("invalid MountPropagation mode: {}", go_quoted(.0))]
    Propagation(String),
    /// A mount that cannot be read-only with all below it.
    #[error("failed to resolve recursive read-only mode: {0}")]
    RecursiveReadOnly(String),
    /// The pod says both that it is not root and that it is.
    #[error("container's runAsUser breaks non-root policy (pod: {}, container: {container})", go_quoted(.pod))]
    RootAsked {
        /// The pod.
        pod: String,
        /// The container.
        container: String,
    },
    /// A container that must not be root would be.
    #[error("container has runAsNonRoot and image will run as root (pod: {}, container: {container})", go_quoted(.pod))]
    RootImage {
        /// The pod.
        pod: String,
        /// The container.
        container: String,
    },
    /// Whether a container would be root is not known, since its image names its user.
    #[error("container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root \
             (pod: {}, container: {container})", go_quoted(.pod))]
    NamedUser {
        /// The user of the image.
        user: String,
        /// The pod.
        pod: String,
        /// The container.
        container: String,
    },
    /// A user that there cannot be.
    #[error("container has runAsNonRoot and image has an invalid user id ({user}). (Must be 1-(2147483647)): must be \
             between 0 and 2147483647, inclusive (pod: {}, container: {container})", go_quoted(.pod))]
    BadUser {
        /// The user of the image.
        user: i64,
        /// The pod.
        pod: String,
        /// The container.
        container: String,
    },
    /// A seccomp profile of the node without a name.
    #[error("localhostProfile must be set if seccompProfile type is Localhost.")]
    NoSeccompName,
    /// An AppArmor profile of the node without a name.
    #[error("missing localhost apparmor profile name")]
    NoAppArmorName,
    /// A kind of AppArmor profile that there isn't.
    #[error("unknown apparmor profile type: {}", go_quoted(.0))]
    AppArmorType(String),
    /// A way of choosing groups that there isn't.
    #[error("unsupported supplementalGroupsPolicy: {0}")]
    GroupsPolicy(String),
    /// A user namespace is asked for and none was given.
    #[error("can't set `spec.hostUsers: false`, runtime does not support user namespaces")]
    NoUserNamespace,
    /// A host name or domain that cannot be one.
    #[error("pod {field} {} is not a valid DNS label: {reason}", go_quoted(.value))]
    Label {
        /// `Hostname` or `Subdomain`.
        field: &'static str,
        /// What it is.
        value: String,
        /// Why it cannot be.
        reason: &'static str,
    },
    /// No host name can be made of a pod's name.
    #[error("hostname for pod {} was invalid: {}", go_quoted(.pod), go_quoted(.value))]
    Hostname {
        /// The pod.
        pod: String,
        /// What it is.
        value: String,
    },
    /// A host name with its domain that the kernel has no room for.
    #[error("failed to construct FQDN from pod hostname and cluster domain, FQDN {0} is too long (64 characters is the \
             max, {length} characters requested)", length = .0.len())]
    LongHostname(String),
    /// A part of the command line that variables made unreadable.
    #[error("command or argument {0} is not valid UTF-8 once its variables are replaced")]
    NotText(String),
}
