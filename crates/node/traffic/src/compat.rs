//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `RouteStats`")]
pub type RouteFigures = crate::RouteStats;
#[deprecated(since = "0.2.0", note = "renamed to `VIP_COMMAND`")]
pub const KEEPER_COMMAND: &str = crate::VIP_COMMAND;

#[deprecated(since = "0.2.0", note = "renamed to `vip_main`")]
pub fn keeper_main() -> std::process::ExitCode {
    crate::vip_main()
}
