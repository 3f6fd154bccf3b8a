//! A child process with its own network, mount and PID namespaces, so that no machine outlives it.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, bail, ensure};
use engenho_harness::{NetnsTestbed, images};

/// Runs as PID 1, where it reaps the shims of killed members. It thaws the disks even if the child has crashed, because
/// a process that waits for a frozen file system cannot be killed.
const INIT: &str = r#"mount -t tmpfs -o size=16g run /run && mount --make-rshared / || exit
"$@"; code=$?
for disk in "$0"/*.disk; do mountpoint -q "$disk" && fsfreeze -u "$disk"; done 2>/dev/null
exit $code"#;

/// Fails if this host cannot run machines.
pub(crate) fn require() -> anyhow::Result<()> {
    let lacks_fuse = || (!Path::new("/dev/fuse").exists()).then(|| "/dev/fuse not found".to_owned());
    match NetnsTestbed::missing().or_else(images::missing).or_else(lacks_fuse) {
        Some(reason) => bail!("cannot create machines here: {reason}"),
        None => Ok(()),
    }
}

/// Runs xtask with these arguments and `--inside --out ROOT`, and returns its output. `server` is the test server.
pub(crate) fn run(arguments: &[String], root: &Path, server: &Path) -> anyhow::Result<String> {
    let server_name = server.file_name().context("the test server has no name")?;
    fs::hard_link(server, root.join(server_name))?;
    let path = root.join("steps.log");
    let log = File::create(&path)?;
    // Ctrl-C does not reach the child's process group. The child sees the end of its input instead, and cleans up.
    let mut child = Command::new("unshare")
        .args(["--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"])
        .args(["sh", "-c", INIT])
        .args([root, &std::env::current_exe()?])
        .args(arguments)
        .args(["--inside".as_ref(), "--out".as_ref(), root])
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("failed to run unshare")?;
    let _input = child.stdin.take();
    let status = child.wait()?;
    let printed = fs::read_to_string(path)?;
    ensure!(status.success(), "{}", printed.trim_end());
    Ok(printed)
}

/// In the child, runs `work` until it ends or the parent has gone.
pub(crate) async fn until_orphaned<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let (ended, orphaned) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || ended.send(std::io::stdin().read_line(&mut String::new())));
    tokio::select! {
        done = work => done,
        _ = orphaned => Err(anyhow!("interrupted")),
    }
}
