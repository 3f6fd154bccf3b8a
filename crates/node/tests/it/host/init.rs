//! The binary as PID 1 of a PID namespace, as in a container.

use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use engenho_harness::{eventually, run};
use engenho_host::data_dir::DataDir;
use foundation::paths::Paths;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::sockopt::PassCred;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, UnixCredentials, recvmsg, setsockopt};
use nix::unistd::Pid;
use tokio::process::Command;

use crate::support::{HANG, binary, side_by_side};

/// Waits until `parent` has exactly one child, counting zombies, and returns it.
async fn only_child(parent: i32) -> Result<i32> {
    eventually("the process has one child", HANG, async || {
        let children: Vec<i32> = procfs::process::all_processes()?
            .filter_map(|process| process.ok()?.stat().ok())
            .filter(|stat| stat.ppid == parent)
            .map(|stat| stat.pid)
            .collect();
        ensure!(children.len() == 1, "the children of {parent} are {children:?}");
        Ok(children[0])
    })
    .await
}

#[test]
fn pid_1_reaps_orphans_and_forwards_signals() {
    if let Some(reason) = crate::pods::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        // `join -` waits for a ticket for as long as its standard input is open.
        let mut unshare = Command::new("unshare")
            .args(["--net", "--pid", "--fork", "--mount-proc", "--kill-child"])
            .arg(binary())
            .args(["join", "-", "--data-dir"])
            .arg(dir.path())
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let _stdin = unshare.stdin.take();
        let init = only_child(unshare.id().context("unshare has exited")?.cast_signed()).await?;
        let child = only_child(init).await?;

        // `setsid --fork` exits without waiting for its child.
        let mut orphan = Command::new("nsenter");
        orphan.arg(format!("--target={init}"));
        orphan.args(["--pid", "setsid", "--fork", "true"]);
        run(orphan, HANG).await?.ok()?;
        assert_eq!(only_child(init).await?, child);

        kill(Pid::from_raw(init), Signal::SIGTERM)?;
        let status = tokio::time::timeout(HANG, unshare.wait()).await??;
        assert_eq!(status.code(), Some(143));
        Ok(())
    });
}

#[test]
fn new_member_refuses_a_container_without_privileges() {
    if let Some(reason) = crate::pods::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        for (command, code) in [("up", 4), ("doctor", 1)] {
            let mut unshare = Command::new("unshare");
            unshare.args(["--net", "--pid", "--fork", "--mount-proc", "--kill-child"]);
            unshare.args(["setpriv", "--bounding-set=-sys_admin"]).arg(binary());
            unshare.args([command, "--data-dir"]).arg(dir.path()).kill_on_drop(true);
            let output = tokio::time::timeout(HANG, unshare.output()).await??;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            assert_eq!(output.status.code(), Some(code), "{text}");
            assert!(
                text.contains("lacks CAP_SYS_ADMIN") && text.contains(" run -d --privileged -v "),
                "{text}"
            );
        }
        assert_eq!(std::fs::read_dir(dir.path())?.count(), 0);
        Ok(())
    });
}

#[test]
fn refused_second_member_leaves_the_volumes_of_the_first_alone() {
    if let Some(reason) = crate::pods::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let _locked = DataDir::open(dir.path())?;
        let run_dir = Paths::new(dir.path()).run;
        std::fs::create_dir_all(run_dir.join("volumes"))?;
        let data_path = UnixListener::bind(run_dir.join("volumes/data-path.sock"))?;
        data_path.set_nonblocking(true)?;
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--pid", "--fork", "--mount-proc", "--kill-child"]);
        unshare.arg(binary()).args(["up", "--runtime", "none", "--data-dir"]);
        unshare.arg(dir.path()).kill_on_drop(true);
        let output = tokio::time::timeout(HANG, unshare.output()).await;
        std::fs::remove_dir_all(run_dir)?;
        ensure!(
            data_path.accept().is_err(),
            "it has called the first member's data path"
        );
        let text = String::from_utf8(output??.stderr)?;
        ensure!(text.contains("is in use by a running engenho"), "{text}");
        Ok(())
    });
}

/// With its default `NotifyAccess=main`, systemd drops the notifications of any other process.
#[test]
fn pid_1_notifies_systemd_itself() {
    if let Some(reason) = crate::pods::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let systemd = UnixDatagram::bind(dir.path().join("notify"))?;
        setsockopt(&systemd, PassCred, &true)?;
        let mut unshare = Command::new("unshare")
            .args(["--net", "--pid", "--fork", "--mount-proc", "--kill-child"])
            .args(["sh", "-c", r#"ip link set lo up && exec "$0" "$@""#])
            .arg(binary())
            .args(["up", "--runtime", "none", "--advertise", "127.0.0.1", "--data-dir"])
            .arg(dir.path().join("data"))
            .env("NOTIFY_SOCKET", dir.path().join("notify"))
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let main = only_child(unshare.id().context("unshare has exited")?.cast_signed()).await?;
        let sender = eventually("a notification arrives", HANG, async || next_sender(&systemd)).await?;
        assert_eq!(sender, main);
        unshare.kill().await?;
        Ok(())
    });
}

/// Returns the PID that sent the next datagram, without waiting for one.
fn next_sender(socket: &UnixDatagram) -> Result<i32> {
    let mut control = nix::cmsg_space!(UnixCredentials);
    let mut no_data = [];
    let message = recvmsg::<()>(
        socket.as_raw_fd(),
        &mut no_data,
        Some(&mut control),
        MsgFlags::MSG_DONTWAIT,
    )?;
    match message.cmsgs()?.next() {
        Some(ControlMessageOwned::ScmCredentials(sender)) => Ok(sender.pid()),
        other => bail!("expected credentials, got {other:?}"),
    }
}
