//! Runs of the host's programs.

use std::io::ErrorKind;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

use crate::VolumeError;

/// Maximum length of a program's message in an Event.
const MESSAGE_CHARACTERS_MAX: usize = 600;

/// Runs a program that must exit with 0 or a `tolerated` code, and returns its output. Errors quote no arguments, which
/// can be passwords.
pub(super) async fn run(name: &str, args: &[&str], tolerated: &[i32], limit: Duration) -> Result<String, VolumeError> {
    let mut command = Command::new(name);
    command
        .args(args)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let late = |_| VolumeError::Timeout(format!("{name} timed out after {} s", limit.as_secs()));
    let output = timeout(limit, command.output()).await.map_err(late)?;
    let output = output.map_err(|error| match (error.kind(), name) {
        (ErrorKind::NotFound, "iscsiadm") => {
            VolumeError::Invalid("iscsiadm is not installed on the host: install open-iscsi".to_owned())
        }
        _ => VolumeError::io("run", name)(error),
    })?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output
        .status
        .code()
        .is_some_and(|code| code == 0 || tolerated.contains(&code))
    {
        return Ok(printed);
    }
    let message = format!("{} {printed}", String::from_utf8_lossy(&output.stderr));
    let message = Vec::from_iter(message.split_whitespace()).join(" ");
    let message = String::from_iter(message.chars().take(MESSAGE_CHARACTERS_MAX));
    Err(VolumeError::Invalid(format!(
        "{name} failed ({}): {message}",
        output.status
    )))
}
