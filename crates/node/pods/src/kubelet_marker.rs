//! An idle process whose command line is `kubelet ... --root-dir DIR`. Longhorn finds the kubelet's directory by
//! searching the host's processes for it, and deploys no CSI driver if there is none.

use std::io;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use foundation::helper::Helper;
use futures_util::future::BoxFuture;

use super::RETRY;

/// The hidden subcommand that calls [`main`].
pub const COMMAND: &str = "kubelet-marker";

const HELPER: Helper = Helper {
    subcommand: COMMAND,
    process_name: c"engenho-marker",
    reaper_name: "marker reaper",
};

/// Waits until the member closes the standard input.
pub fn main() -> ExitCode {
    HELPER.main(
        || io::copy(&mut io::stdin(), &mut io::sink()).map(drop),
        |error| format!("failed to wait for the member: {error}"),
    )
}

/// Keeps the process running until the future is dropped. Never returns.
pub fn keep(kubelet_dir: PathBuf) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut is_logged = false;
        loop {
            if let Err(error) = run(&kubelet_dir).await
                && !std::mem::replace(&mut is_logged, true)
            {
                tracing::warn!(%error, "failed to start the process by which Longhorn finds the kubelet's directory");
            }
            tokio::time::sleep(RETRY).await;
        }
    })
}

/// Starts the process, and waits for its end.
async fn run(kubelet_dir: &Path) -> io::Result<()> {
    let (own, other) = UnixStream::pair()?;
    HELPER.spawn(command(Path::new("/bin/sh"), kubelet_dir), other)?;
    own.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(own)?.readable().await
}

/// Prefers the shell, which takes 4 MiB less than this binary. BusyBox cannot run under another name.
fn command(shell: &Path, kubelet_dir: &Path) -> Command {
    let shell = shell.canonicalize().unwrap_or_default();
    let mut command = HELPER.command();
    if shell.ends_with("dash") || shell.ends_with("bash") {
        command = Command::new(shell);
        command.args(["-c", "read -r _ || :", COMMAND]);
    }
    command.arg0("kubelet").arg("--root-dir").arg(kubelet_dir);
    command
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::process::Stdio;

    use super::*;

    #[test]
    fn marker_shows_the_directory_and_ends_with_its_input() {
        let dir = Path::new("/srv/a b/kubelet");
        let fallback = command(Path::new("/nonexistent"), dir);
        assert_eq!(
            Vec::from_iter(fallback.get_args()),
            [COMMAND, "--root-dir", "/srv/a b/kubelet"]
        );

        let mut marker = command(Path::new("/bin/bash"), dir)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        // This exceeds the pipe's buffer, so the shell has started when the write returns.
        let mut stdin = marker.stdin.take().unwrap();
        stdin.write_all(&[b'x'; 70_000]).unwrap();
        let mut line = String::new();
        let mut file = std::fs::File::open(format!("/proc/{}/cmdline", marker.id())).unwrap();
        file.read_to_string(&mut line).unwrap();
        drop(stdin);
        assert!(marker.wait().unwrap().success());
        assert!(
            line.starts_with("kubelet\0") && line.ends_with("\0--root-dir\0/srv/a b/kubelet\0"),
            "{line:?}"
        );
    }
}
