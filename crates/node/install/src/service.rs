//! Installation and control of the systemd unit or OpenRC service.

use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use super::files::Root;
use super::{Init, ordering};

/// Log file of the OpenRC service.
pub(crate) const OPENRC_LOG: &str = "/var/log/engenho.log";

/// The state of the service, as its init system reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServiceState {
    /// Starting or started. OpenRC also reports this between two attempts.
    Running,
    /// The process with this PID has exited, and systemd will start another.
    Restarting(Option<u32>),
    Stopping,
    /// Not running, although a start may be queued.
    Stopped,
    /// Not running, and no start is queued.
    Failed,
    /// The init system did not answer.
    Unknown,
}

impl ServiceState {
    /// Returns whether the service certainly has no member process.
    pub(crate) fn has_no_process(self) -> bool {
        matches!(self, Self::Restarting(_) | Self::Stopped | Self::Failed)
    }
}

impl Init {
    /// Returns the init system that runs, or that an image contains.
    pub(super) fn detect(root: &Root) -> Option<Self> {
        let systemd = if root.is_live() {
            "/run/systemd/system"
        } else {
            "/lib/systemd/system"
        };
        let signs = [(systemd, Self::Systemd), ("/sbin/openrc-run", Self::Openrc)];
        signs
            .into_iter()
            .find_map(|(sign, init)| root.path(sign).exists().then_some(init))
    }

    /// Returns the path of the service's definition, and that of the symlink that starts it at boot.
    pub(super) fn paths(self) -> (&'static str, &'static str) {
        match self {
            Self::Systemd => (
                "/etc/systemd/system/engenho.service",
                "/etc/systemd/system/multi-user.target.wants/engenho.service",
            ),
            Self::Openrc => ("/etc/init.d/engenho", "/etc/runlevels/default/engenho"),
        }
    }

    /// Returns the text and the mode of the service's definition.
    pub(super) fn definition(self, binary: &str, data_dir: &Path) -> (String, u32) {
        let (template, mode) = match self {
            Self::Systemd => (include_str!("engenho.service"), 0o644),
            Self::Openrc => (include_str!("engenho.openrc"), 0o755),
        };
        let images = engenho_volume_agent::Directories::new(data_dir).store;
        let text = template
            .replace("@ORDERING@", ordering::OPENRC)
            .replace("@BINARY@", binary)
            .replace("@VOLUME_IMAGES_MOUNT@", &mount_unit(&images))
            .replace("@DATA_DIR@", &quoted(data_dir));
        (text, mode)
    }

    /// Disables and removes the service.
    pub(super) fn remove(self, root: &Root) -> Result<()> {
        let (definition, link) = self.paths();
        root.remove(link)?;
        root.remove(definition)?;
        ordering::remove(self, root)?;
        self.reread(root)
    }

    /// Makes the init system read the definition again.
    pub(super) fn reread(self, root: &Root) -> Result<()> {
        match self == Self::Systemd && root.is_live() && Self::detect(root) == Some(self) {
            true => run("systemctl daemon-reload").map(drop),
            false => Ok(()),
        }
    }

    /// Starts the service, and does not wait until it is ready.
    pub(super) fn start(self) -> Result<()> {
        run(self.choose("systemctl start --no-block engenho", "rc-service engenho start")).map(drop)
    }

    /// Stops the service and waits until it has stopped.
    pub(super) fn stop(self) -> Result<()> {
        run(self.choose("systemctl stop engenho", "rc-service engenho stop")).map(drop)
    }

    /// Returns the state of the service.
    pub(super) fn state(self) -> ServiceState {
        if self == Self::Openrc {
            return run("rc-service engenho status").map_or(ServiceState::Failed, |_| ServiceState::Running);
        }
        let state = run("systemctl show --property SubState --value engenho").unwrap_or_default();
        match state.trim() {
            "" => ServiceState::Unknown,
            "dead" => ServiceState::Stopped,
            "failed" => ServiceState::Failed,
            state if state.contains("auto-restart") => {
                // One query has both, because the next process may have started meanwhile.
                let both = run("systemctl show --property SubState,ExecMainPID engenho").unwrap_or_default();
                let property = |prefix: &str| both.lines().find_map(|line| line.strip_prefix(prefix));
                match property("SubState=").is_some_and(|state| !state.contains("auto-restart")) {
                    true => ServiceState::Running,
                    false => ServiceState::Restarting(property("ExecMainPID=").and_then(|pid| pid.parse().ok())),
                }
            }
            state if state.starts_with("stop") || state.starts_with("final") => ServiceState::Stopping,
            _ => ServiceState::Running,
        }
    }

    /// Returns the command that prints the end of the log.
    pub(super) fn log_command(self) -> &'static str {
        self.choose(
            "journalctl -u engenho -n 20 --no-pager",
            "tail -n 20 /var/log/engenho.log",
        )
    }

    fn choose(self, systemd: &'static str, openrc: &'static str) -> &'static str {
        if self == Self::Systemd { systemd } else { openrc }
    }
}

/// Quotes a path as one word of a unit file.
fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", text.replace('%', "%%").replace(char::is_control, "?"))
}

/// Returns the name of the unit that mounts a directory, as `systemd-escape --path --suffix=mount` does.
fn mount_unit(path: &Path) -> String {
    let mut name = String::new();
    for part in path.components().filter(|part| matches!(part, Component::Normal(_))) {
        if !name.is_empty() {
            name.push('-');
        }
        for &byte in part.as_os_str().as_bytes() {
            match byte.is_ascii_alphanumeric() || b":_".contains(&byte) || (byte == b'.' && !name.is_empty()) {
                true => name.push(byte.into()),
                false => name.extend(format!("\\x{byte:02x}").chars()),
            }
        }
    }
    name + ".mount"
}

/// Runs a fixed command line and returns its output.
pub(crate) fn run(line: &'static str) -> Result<String> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    let output = command
        .args(words)
        .env_remove("ENGENHO_TICKET")
        .env_remove(engenho_cli::join_secret::VARIABLE)
        .stdin(Stdio::null())
        .output();
    let output = output.with_context(|| format!("failed to run `{line}`"))?;
    if !output.status.success() {
        bail!("`{line}` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_unit_is_named_as_by_systemd() {
        let name = |path| mount_unit(Path::new(path));
        assert_eq!(name("/var/lib//volume-images/"), r"var-lib-volume\x2dimages.mount");
        assert_eq!(name("/.a b/.c%\n/é"), r"\x2ea\x20b-.c\x25\x0a-\xc3\xa9.mount");
    }

    #[test]
    fn quoted_path_cannot_inject_unit_directives() {
        assert_eq!(
            quoted(Path::new("/a b/%h\"\nExecStart=x")),
            r#""/a b/%%h\"?ExecStart=x""#
        );
    }
}
