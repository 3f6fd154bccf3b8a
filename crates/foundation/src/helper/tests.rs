use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::time::Duration;

use rustix::process::{Pid, getpgid};

use super::*;
use crate::Wait;
use crate::task::Thread;

const DEADLINE: Duration = Duration::from_secs(30);
const HELPER: Helper = Helper {
    subcommand: "test-helper",
    process_name: c"engenho-test",
    reaper_name: "test-reaper",
};

fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script, "sh"]);
    command
}

/// A zombie keeps its directory in `/proc`.
fn wait_until_reaped(pid: u32) {
    let is_gone = || !Path::new(&format!("/proc/{pid}")).exists();
    let wait = Wait::new("the process to be reaped", DEADLINE);
    wait.block_until_true(is_gone).unwrap();
}

#[test]
fn command_names_the_subcommand_of_the_running_executable() {
    let command = HELPER.command();
    assert_eq!(command.get_program(), "/proc/self/exe");
    assert_eq!(Vec::from_iter(command.get_args()), ["test-helper"]);
}

#[test]
fn helper_is_detached_and_reaped() {
    let dir = tempfile::tempdir().unwrap();
    let report = dir.path().join("report");
    let mut command = shell(r#"read line; echo "$line $PWD ${SECRET-unset}" > "$1"; exit 1"#);
    command.arg(&report).env("SECRET", "set");
    let (reader, mut writer) = io::pipe().unwrap();
    let pid = HELPER.spawn(command, reader).unwrap();
    let group = Pid::from_raw(pid.cast_signed()).unwrap();
    assert_eq!(getpgid(Some(group)).unwrap(), group);
    writer.write_all(b"hello\n").unwrap();
    wait_until_reaped(pid);
    assert_eq!(fs::read_to_string(report).unwrap(), "hello / unset\n");
}

#[test]
fn missing_program_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let command = HELPER.command_of(&dir.path().join("missing"));
    let error = HELPER.spawn(command, io::pipe().unwrap().0).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

#[test]
#[allow(clippy::zombie_processes, reason = "the code under test reaps the child")]
fn inherited_child_is_found_and_reaped() {
    let mut child = shell("read line").stdin(Stdio::piped()).spawn().unwrap();
    let pid = Pid::from_child(&child);
    assert!(reaper::children().unwrap().contains(&pid));
    reaper::reap(vec![pid]).unwrap();
    drop(child.stdin.take());
    wait_until_reaped(child.id());
}

#[test]
fn socket_works_in_a_private_directory_with_a_long_name() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("d".repeat(200));
    let socket = ControlSocket::new(&dir, "helper.sock");
    assert!(is_absent(&socket.connect(DEADLINE).unwrap_err()));
    socket.create_directory().unwrap();
    assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
    let listener = socket.bind().unwrap();
    socket.connect(DEADLINE).unwrap().write_all(b"hello").unwrap();
    let mut request = [0; 5];
    listener.accept().unwrap().0.read_exact(&mut request).unwrap();
    assert_eq!(&request, b"hello");
}

#[test]
fn socket_of_a_dead_helper_is_absent_and_can_be_bound_again() {
    let dir = tempfile::tempdir().unwrap();
    let socket = ControlSocket::new(dir.path(), "helper.sock");
    drop(UnixDatagram::bind(socket.path()).unwrap());
    // Another test's child shares the socket between its fork and its exec.
    let wait = Wait::new("the socket to be closed", DEADLINE);
    wait.block_until_true(|| matches!(socket.send(b"lost"), Ok(false)))
        .unwrap();
    let helper = socket.bind_datagram().unwrap();
    assert!(socket.send(b"hello").unwrap());
    let mut message = [0; 16];
    let length = helper.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"hello");
}

#[test]
fn successor_takes_over_the_name() {
    let dir = tempfile::tempdir().unwrap();
    let [current, next] = ["helper.sock", "helper.new"].map(|name| ControlSocket::new(dir.path(), name));
    let (_old, new) = (current.bind().unwrap(), next.bind().unwrap());
    next.replace(&current).unwrap();
    let _client = current.connect(DEADLINE).unwrap();
    new.set_nonblocking(true).unwrap();
    new.accept().unwrap();
    assert!(!next.path().exists());
}

#[tokio::test]
async fn call_reaches_a_helper_that_another_process_started() {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join("helper.sock")).unwrap();
    let echo = move || {
        let (mut client, mut request) = (listener.accept().unwrap().0, Vec::new());
        client.read_to_end(&mut request).unwrap();
        client.write_all(&request).unwrap();
    };
    let helper = Thread::isolated("echo").spawn(echo).unwrap();
    let socket = ControlSocket::new(dir.path(), "helper.sock");
    assert_eq!(socket.call(b"hello", DEADLINE).await.unwrap(), b"hello");
    helper.join().unwrap();
}

#[tokio::test(start_paused = true)]
async fn stop_fails_only_for_a_helper_that_stays() {
    let dir = tempfile::tempdir().unwrap();
    let socket = ControlSocket::new(dir.path(), "helper.sock");
    socket.stop(b"stop", DEADLINE).await.unwrap();
    let _stuck = socket.bind().unwrap();
    let error = socket.stop(b"stop", DEADLINE).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut);
}

#[test]
fn standard_error_is_kept_up_to_its_limit() {
    let errors = stderr::create().unwrap();
    let run = |script| shell(script).stderr(errors.try_clone().unwrap()).status().unwrap();
    run("echo no such device >&2");
    assert_eq!(stderr::read(&errors), "no such device");
    run("yes | head -c 100000 >&2");
    assert_eq!(errors.metadata().unwrap().len(), 4096);
    assert!(stderr::read(&errors).starts_with("no such device"));
}

#[tokio::test(start_paused = true)]
async fn helper_that_keeps_exiting_is_started_less_often() {
    let starts = Starts::new(HELPER);
    let mut seconds = Vec::new();
    for half in 0..50 {
        if starts.permit().is_ok() {
            seconds.push(f64::from(half) / 2.0);
        }
        tokio::time::advance(Duration::from_millis(500)).await;
    }
    assert_eq!(seconds, [0.0, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 24.0]);
    assert!(starts.permit().unwrap_err().to_string().contains("test-helper"));

    let immediate = || (0..9).take_while(|_| starts.permit().is_ok()).count();
    tokio::time::advance(Duration::from_secs(30)).await;
    assert_eq!(immediate(), 3, "after a stable run");
    starts.stopped();
    assert_eq!(immediate(), 3, "after a stop");
}

/// A helper that never reads its standard input. It has no pid file.
struct Stopped(std::process::Child);

impl Stopped {
    fn spawn(dir: &Path, stdin: impl Into<OwnedFd>) -> Self {
        fs::write(dir.join(HELPER.subcommand), "kill -STOP $$").unwrap();
        let (mut command, stdin): (_, OwnedFd) = (Command::new("/bin/sh"), stdin.into());
        let helper = Self(
            command
                .arg(HELPER.subcommand)
                .current_dir(dir)
                .stdin(stdin)
                .spawn()
                .unwrap(),
        );
        Wait::new("the process to stop", DEADLINE)
            .block_until_true(|| helper.states() == "T")
            .unwrap();
        helper
    }

    fn states(&self) -> String {
        Process::open(self.0.id()).unwrap().thread_states()
    }

    /// Polls in paused time, which must not run ahead of the process's exit.
    async fn assert_killed_by(&self, mut watchdog: Watchdog) {
        for _ in 0..5 {
            assert_eq!(watchdog.poll().unwrap(), None);
            tokio::time::advance(Duration::from_millis(500)).await;
        }
        tokio::time::resume();
        let is_killed = || watchdog.poll().unwrap() == Some(Verdict::Killed);
        Wait::new("the process to exit", DEADLINE)
            .block_until_true(is_killed)
            .unwrap();
        tokio::time::pause();
        assert_eq!(self.states(), "");
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(start_paused = true)]
async fn hung_helper_with_a_full_backlog_is_killed_and_its_neighbour_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let [socket, next] = ["helper.sock", "helper.new"].map(|name| ControlSocket::new(dir.path(), name));
    let neighbour = Stopped::spawn(dir.path(), socket.bind().unwrap());
    socket.record(neighbour.0.id());
    let helper = Stopped::spawn(dir.path(), next.bind().unwrap());
    next.replace(&socket).unwrap();
    while socket.connect(DEADLINE).is_ok() {}
    assert!(is_unanswered(&socket.stop(b"stop", DEADLINE).await.unwrap_err()));
    helper.assert_killed_by(Watchdog::new(HELPER, &socket)).await;
    assert_eq!(neighbour.states(), "T");
}

#[tokio::test(start_paused = true)]
async fn hung_datagram_helper_is_killed() {
    for is_full in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let socket = ControlSocket::new(dir.path(), "helper.sock");
        let helper = Stopped::spawn(dir.path(), socket.bind_datagram().unwrap());
        assert_ne!(Process::find(HELPER, &socket).unwrap().binary().unwrap(), binary());
        if is_full {
            while socket.send(b"hello").is_ok() {}
        }
        helper.assert_killed_by(Watchdog::new(HELPER, &socket)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn pid_file_identifies_a_helper_only_if_every_field_matches() {
    let dir = tempfile::tempdir().unwrap();
    let socket = ControlSocket::new(dir.path(), "helper.sock");
    let (_listener, (reader, writer)) = (socket.bind().unwrap(), io::pipe().unwrap());
    let helper = Stopped::spawn(dir.path(), reader);
    socket.record(helper.0.id());
    let record = fs::read_to_string(socket.pid_file()).unwrap();
    for (space, _) in record.match_indices(' ') {
        let mut stale = record.clone();
        stale.insert(space + 1, '1');
        fs::write(socket.pid_file(), stale).unwrap();
        assert!(Process::find(HELPER, &socket).is_none());
    }
    let error = Watchdog::new(HELPER, &socket).kill_if_hung().await.unwrap_err();
    assert!(error.to_string().contains("pid is unknown"), "{error}");
    socket.record(helper.0.id());
    helper
        .assert_killed_by(Watchdog::new(HELPER, &socket).through_pipe(writer))
        .await;
}

#[tokio::test(start_paused = true)]
async fn pause_of_the_member_does_not_count_against_the_helper() {
    let dir = tempfile::tempdir().unwrap();
    let socket = ControlSocket::new(dir.path(), "helper.sock");
    let receiver = socket.bind_datagram().unwrap();
    let helper = Stopped::spawn(dir.path(), receiver.try_clone().unwrap());
    let mut watchdog = Watchdog::new(HELPER, &socket);
    assert_eq!(watchdog.poll().unwrap(), None);
    tokio::time::advance(Duration::from_secs(3600)).await;
    assert_eq!(watchdog.poll().unwrap(), None);
    receiver.recv(&mut [0]).unwrap();
    assert_eq!(watchdog.poll().unwrap(), Some(Verdict::NotHung));
    assert_eq!(helper.states(), "T");
}

#[test]
fn busy_helper_gets_more_time_than_a_sleeping_or_stopped_one() {
    for (states, seconds) in [("TT", 2), ("SS", 10), ("SR", 120), ("D", 120)] {
        let mut silence = watchdog::Silence::default();
        assert_eq!(
            (1..999).find(|_| silence.add(Duration::from_secs(1), states)),
            Some(seconds),
            "{states}"
        );
    }
}
