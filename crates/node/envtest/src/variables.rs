//! The environment variables that add controllers to envtest's API server.

use std::time::Duration;

use engenho_cli::output::CommandError;
use engenho_control::{ControllerSet, FakeNodes};

const CONTROLLERS: &str = "ENGENHO_ENVTEST_CONTROLLERS";
const NODES: &str = "ENGENHO_ENVTEST_NODES";
const NODES_MAX: u32 = 1000;

/// Returns the controllers and the simulated nodes that the environment asks for.
pub(super) fn read() -> Result<(ControllerSet, FakeNodes), CommandError> {
    let value = |name| {
        std::env::var_os(name)
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    parse(value(CONTROLLERS).trim(), value(NODES).trim())
}

/// Returns a line of shell that makes the present values the defaults, so that they may be set for `engenho envtest`
/// alone.
pub(super) fn as_defaults() -> Result<String, CommandError> {
    let (set, FakeNodes { count, .. }) = read()?;
    let values = match set {
        ControllerSet::Deletion => format!("{CONTROLLERS}=gc"),
        ControllerSet::All => format!(r#"{CONTROLLERS}=all {NODES}="${{{NODES}:-{count}}}""#),
        _ => return Ok(String::new()),
    };
    Ok(format!("[ -n \"${CONTROLLERS}\" ] || export {values}\n"))
}

fn parse(controllers: &str, nodes: &str) -> Result<(ControllerSet, FakeNodes), CommandError> {
    let set = match controllers {
        "" | "none" => ControllerSet::ApiServer,
        "gc" => ControllerSet::Deletion,
        "all" => ControllerSet::All,
        other => {
            return Err(CommandError::usage(
                format!("invalid value {other:?} of {CONTROLLERS}"),
                "set it to none, gc (namespace deletion and garbage collection) or all",
            ));
        }
    };
    let count = match nodes {
        "" => u32::from(set == ControllerSet::All),
        text => text
            .parse::<u32>()
            .ok()
            .filter(|count| *count <= NODES_MAX)
            .ok_or_else(|| {
                CommandError::usage(
                    format!("invalid value {text:?} of {NODES}"),
                    format!("set it to a number from 0 to {NODES_MAX}"),
                )
            })?,
    };
    if count > 0 && set != ControllerSet::All {
        return Err(CommandError::usage(
            format!("{NODES} needs all controllers"),
            format!("set {CONTROLLERS}=all, or unset {NODES}"),
        ));
    }
    let ready_after = Duration::ZERO;
    Ok((set, FakeNodes { count, ready_after }))
}
