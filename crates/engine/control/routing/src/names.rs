//! Names that several controllers share.

/// The name of the GatewayClass and the IngressClass.
pub const CLASS: &str = "engenho";
/// The controller that those classes name.
pub const CONTROLLER: &str = "engenho.io/gateway";
pub const SYSTEM: &str = "kube-system";
/// The user of this crate's Events.
pub const EVENT_USER: &str = "system:engenho:control";
