//! Tethers for the devices of a member in a container, so that a killed container leaves none on the host.

use std::path::PathBuf;
use std::process::ExitCode;

use engenho_blockdev::Tether;
use foundation::helper::Helper;

/// The hidden subcommand of a tether.
pub const TETHER_COMMAND: &str = "volume-tether";

const HELPER: Helper = Helper {
    subcommand: TETHER_COMMAND,
    process_name: c"engenho-tether",
    reaper_name: "volume tether reaper",
};

/// Runs [`TETHER_COMMAND`].
pub fn tether_main() -> ExitCode {
    HELPER.main(Tether::run, |error| format!("failed to tether a loop device: {error}"))
}

/// Tethers a device. Call it under the volume's lock. The volume also works without a tether.
pub(crate) async fn start(name: &str, device: PathBuf) {
    let starting = foundation::sync::run_blocking(move || Tether(HELPER).start(HELPER.command(), &device));
    if let Some(Err(error)) = starting.await {
        tracing::warn!(volume = name, %error, "failed to tether loop device; it stays on the host if the container is killed");
    }
}
