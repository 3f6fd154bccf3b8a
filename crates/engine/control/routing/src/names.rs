//! Names that several controllers share.

/// The name of the GatewayClass and the IngressClass.
pub(crate) const CLASS: &str = "engenho";
/// The annotation that makes an IngressClass the default.
pub(crate) const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";
/// The controller that those classes name.
pub(crate) const CONTROLLER: &str = "engenho.io/gateway";
pub(crate) const SYSTEM: &str = "kube-system";
/// The user of this crate's Events.
pub(crate) const EVENT_USER: &str = "system:engenho:control";
