//! The systemd unit that releases the volumes at a shutdown, if the member was stopped before it.
//!
//! systemd would unmount them after it has stopped the network. The member writes the unit to `/run` once it has
//! volumes, so that every kind of installation gets it, also from an upgrade.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use foundation::finding::Finding;
use foundation::{file, input};

use crate::program::Program;
use crate::{Agent, AgentSetup, Directories};

/// The hidden subcommand that the unit runs.
pub const SHUTDOWN_COMMAND: &str = "volume-shutdown";

const UNITS: &str = "/run/systemd/system";
/// Source of the finding.
const SOURCE: &str = "volume shutdown";
const RETRY: Duration = Duration::from_secs(60);
/// Timeout of a query to systemd.
const QUERY_MAX: Duration = Duration::from_secs(3);
/// Holds the name of OpenRC's current runlevel.
const OPENRC_RUNLEVEL: &str = "/run/openrc/softlevel";

/// Returns true if systemd or OpenRC has begun to halt or reboot the host. Always false with other init systems.
pub async fn is_host_shutting_down() -> bool {
    let runlevel = input::read_to_string(OPENRC_RUNLEVEL, input::FILE_BYTES_MAX).unwrap_or_default();
    if matches!(runlevel.trim(), "shutdown" | "reboot") {
        return true;
    }
    let asked = tokio::process::Command::new("systemctl")
        .arg("is-system-running")
        .stdin(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .kill_on_drop(true)
        .output();
    match tokio::time::timeout(QUERY_MAX, asked).await {
        Ok(Ok(answer)) => answer.stdout.trim_ascii() == b"stopping",
        _ => false,
    }
}

/// Returns whether a shutdown would find no unit, as when the member is not a systemd service.
pub(crate) fn is_missing(directories: &Directories) -> bool {
    is_missing_in(Path::new(UNITS), directories)
}

fn is_missing_in(units: &Path, directories: &Directories) -> bool {
    !units.join(name(directories)).exists()
}

/// Returns `engenho-volumes.service`, with the hash of the data directory if the runtime directory has it.
fn name(directories: &Directories) -> String {
    let member = directories.run.parent().and_then(Path::file_name).unwrap_or_default();
    format!("{}-volumes.service", member.display())
}

/// Starts the unit once a data path runs, if this process is a systemd service.
pub(crate) async fn run(agent: &Agent) {
    let Some(service) = own_service() else { return };
    let _ = agent.info.subscribe().wait_for(Option::is_some).await;
    // The unit requires the disk's mount.
    let _ = agent.has_disk.subscribe().wait_for(|has| *has == Some(true)).await;
    while let Err(error) = start(&agent.options, &service).await {
        let message = format!(
            "failed to start {} ({error:#}), so a shutdown while the member is stopped can lose unflushed writes of \
             volumes",
            name(&agent.options.directories)
        );
        let finding = Finding::warning(
            "VolumeShutdownUnitFailed",
            message,
            "drain the node before you stop the member",
        );
        agent.options.findings.set(SOURCE, [finding]);
        tokio::time::sleep(RETRY).await;
    }
    agent.options.findings.clear(SOURCE);
}

/// Returns the system service in which this process runs, if systemd is its parent.
fn own_service() -> Option<String> {
    let is_systemd = std::fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim() == "systemd");
    if !is_systemd || std::os::unix::process::parent_id() != 1 || !Path::new(UNITS).exists() {
        return None;
    }
    service_of(&std::fs::read_to_string("/proc/self/cgroup").ok()?).map(str::to_owned)
}

fn service_of(cgroups: &str) -> Option<&str> {
    let mut lines = cgroups.lines().filter(|line| !line.contains("/user.slice/"));
    lines.find_map(|line| line.rsplit('/').find(|name| name.ends_with(".service")))
}

fn is_main_process(properties: &[u8], pid: u32) -> bool {
    let (text, wanted) = (String::from_utf8_lossy(properties), format!("MainPID={pid}"));
    text.lines().any(|line| line == wanted)
}

/// A member that was started in the background of another service, such as sshd or cron, is systemd's child too.
async fn is_main_process_of(service: &str) -> Result<bool> {
    let asked = Program::new("systemctl", &["show", "--property=MainPID", "--", service])?;
    Ok(is_main_process(&asked.exit().await?.output()?, std::process::id()))
}

/// Returns the systemd service whose main process this is.
pub async fn systemd_service() -> Option<String> {
    let service = own_service()?;
    is_main_process_of(&service).await.ok()?.then_some(service)
}

async fn start(options: &AgentSetup, service: &str) -> Result<()> {
    if !is_main_process_of(service).await? {
        return Ok(());
    }
    let running = std::env::current_exe()?.to_string_lossy().into_owned();
    let program = Path::new(running.trim_end_matches(" (deleted)"));
    let text = render(program, service, &options.directories, &options.kubelet_dir)?;
    let name = name(&options.directories);
    let path = Path::new(UNITS).join(&name);
    if !input::read_to_string(&path, input::MIB).is_ok_and(|old| old == text) {
        let written = file::replace_volatile(&path, text, file::PUBLIC);
        written.with_context(|| format!("failed to write {}", path.display()))?;
        Program::new("systemctl", &["daemon-reload"])?.run().await?;
    }
    Program::new("systemctl", &["start", &name])?.run().await
}

/// Stops and removes the unit, if it exists.
pub(crate) async fn remove(directories: &Directories) -> Result<()> {
    let name = name(directories);
    let path = Path::new(UNITS).join(&name);
    if !path.exists() {
        return Ok(());
    }
    Program::new("systemctl", &["stop", &name])?.run().await?;
    std::fs::remove_file(&path).with_context(|| format!("failed to remove {}", path.display()))?;
    Program::new("systemctl", &["daemon-reload"])?.run().await
}

fn render(program: &Path, service: &str, directories: &Directories, kubelet: &Path) -> Result<String> {
    let Directories { store, state, run } = directories;
    let program = quoted(program)?;
    let [run, state, store, kubelet] = [quoted(run)?, quoted(state)?, quoted(store)?, quoted(kubelet)?];
    let arguments = format!("{run} {state} {kubelet}").replace('$', "$$");
    Ok(format!(
        "# Written by the engenho member. It acts only when the host shuts down.
[Unit]
Description=engenho volumes
After=network.target network-online.target
Before={service}
RequiresMountsFor={program} {state} {store} {kubelet}

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStop={program} {SHUTDOWN_COMMAND} {arguments}
TimeoutStopSec=420
"
    ))
}

/// Quotes a path as one word of a unit file.
fn quoted(path: &Path) -> Result<String> {
    let path: PathBuf = std::path::absolute(path)?;
    let text = path.to_str().unwrap_or("\0");
    ensure!(!text.contains(char::is_control), "a unit cannot name the path {path:?}");
    let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%");
    Ok(format!("\"{text}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_found_only_in_the_system_manager() {
        for cgroups in [
            "0::/system.slice/k.service\n",
            "2:cpu:/\n1:name=systemd:/system.slice/k.service/a\n",
        ] {
            assert_eq!(service_of(cgroups), Some("k.service"));
        }
        assert_eq!(
            service_of("0::/user.slice/user-0.slice/user@0.service/app.slice/a.scope\n"),
            None
        );
        assert_eq!(service_of("0::/init.scope\n"), None);
        assert!(is_main_process(b"MainPID=12\n", 12) && !is_main_process(b"MainPID=123\n", 12));
    }

    #[test]
    fn unit_of_another_member_does_not_count() {
        let units = tempfile::tempdir().unwrap();
        let [own, other] = ["/var/lib/engenho", "/srv/other"].map(|data| Directories::new(Path::new(data)));
        std::fs::write(units.path().join(name(&own)), "").unwrap();
        assert!(!is_missing_in(units.path(), &own));
        assert!(is_missing_in(units.path(), &other));
    }

    #[test]
    fn unit_stops_between_the_member_and_the_network() {
        let directories = Directories::new(Path::new("/var/lib/engenho"));
        assert_eq!(name(&directories), "engenho-volumes.service");
        let unit = |kubelet: &str| {
            render(
                Path::new("/bin/true"),
                "engenho.service",
                &directories,
                Path::new(kubelet),
            )
        };
        let text = unit("/a b/%h$X").unwrap();
        assert!(text.contains("\nAfter=network.target network-online.target\nBefore=engenho.service\n"));
        let stop =
            r#""/bin/true" volume-shutdown "/run/engenho/volumes" "/var/lib/engenho/volume-state" "/a b/%%h$$X""#;
        assert!(text.contains(&format!("\nExecStop={stop}\n")), "{text}");
        assert!(unit("/a\nExecStart=/b").is_err());
    }
}
