//! ExecSync, exec, attach and port-forward for the embedded runtime.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use engenho_cri::{Duplex, RuntimeError, Session, TerminalSize, v1};
use foundation::{input, task};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::sandboxes::{RESPONSE_TIMEOUT, unexpected};
use super::state::{Container, Sandbox};
use super::{Embedded, blocking, error_context};
use crate::client::Connection;
use crate::namespaces;
use crate::os;
use crate::protocol::{Request, Response};
use crate::spec::{FILE_SIZE_LIMIT, Launch, ProcessUser};

/// Maximum ExecSync output kept per stream, in bytes. The rest is read and discarded.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

/// Timeout for a port-forward connection into a pod.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time to keep reading output after a command exits, for background processes that still hold its streams.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time to wait for a killed command to exit, so that the next command does not find it.
const KILLED_TIMEOUT: Duration = Duration::from_secs(2);

/// A running exec process.
struct Process {
    connection: Connection,
    terminal: Option<OwnedFd>,
}

impl Embedded {
    /// Execs a process in a container, with the given stdio or else with a terminal.
    async fn spawn(
        &self,
        container: &Arc<Container>,
        command: Vec<String>,
        streams: Option<[OwnedFd; 3]>,
    ) -> Result<Process, RuntimeError> {
        if container.pid().is_none() {
            return Err(RuntimeError::Failed(format!(
                "container {} is not running",
                container.id
            )));
        }
        if command.is_empty() {
            return Err(RuntimeError::Invalid("exec command is empty".to_owned()));
        }
        let terminal = streams.is_none();
        let (persistent, dir) = (container.dirs.persistent.clone(), self.exec_dir(&container.sandbox));
        let written = dir.clone();
        let pid = container.pid();
        blocking(move || {
            write_process(&persistent, &written, command, terminal, pid)
                .map_err(error_context("failed to prepare the exec process"))
        })
        .await?;
        let request = Request::Exec {
            container: container.id.clone(),
            dir: dir.clone(),
            terminal,
        };
        let start = async {
            let descriptors: Vec<BorrowedFd<'_>> = streams.iter().flatten().map(AsFd::as_fd).collect();
            let mut connection = Connection::request(&container.sandbox.dirs.run, &request, &descriptors).await?;
            let answer = connection.answer().await?;
            io::Result::Ok((connection, answer))
        };
        let started = timeout(RESPONSE_TIMEOUT, start).await;
        drop(streams);
        let _ = fs::remove_dir_all(&dir);
        let slow = |_| RuntimeError::Timeout("timed out starting the exec process".to_owned());
        let (mut connection, answer) = started
            .map_err(slow)?
            .map_err(error_context("failed to communicate with the pod shim"))?;
        match answer {
            Response::Running { .. } => Ok(Process {
                terminal: connection.descriptor(),
                connection,
            }),
            Response::Failed(failure) => Err(error_context("unable to start container process")(failure.message)),
            other => Err(unexpected(&other)),
        }
    }

    fn exec_dir(&self, sandbox: &Sandbox) -> PathBuf {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        // Include the PID, because an earlier run may have left a directory with the same counter value.
        let name = format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        sandbox.dirs.exec().join(name)
    }

    /// Runs a command to completion (ExecSync), and keeps at most `bytes_max` bytes of each stream.
    pub(super) async fn execute(
        &self,
        container: &Arc<Container>,
        command: Vec<String>,
        longest: Duration,
        bytes_max: usize,
    ) -> Result<v1::ExecSyncResponse, RuntimeError> {
        let pipes = || -> io::Result<_> {
            let null = fs::File::open("/dev/null")?;
            let ((output, output_end), (errors, errors_end)) = (io::pipe()?, io::pipe()?);
            let output = pipe::Receiver::from_owned_fd(output.into())?;
            let errors = pipe::Receiver::from_owned_fd(errors.into())?;
            Ok((output, errors, [null.into(), output_end.into(), errors_end.into()]))
        };
        let (mut output, mut errors, ends) =
            pipes().map_err(error_context("failed to create pipes for the exec process"))?;
        let name = command.first().cloned().unwrap_or_default();
        let mut process = self.spawn(container, command, Some(ends)).await?;

        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let mut streams = Box::pin(async {
            tokio::join!(
                keep(&mut output, &mut stdout, bytes_max),
                keep(&mut errors, &mut stderr, bytes_max)
            );
        });
        let mut read = false;
        let end = async {
            loop {
                tokio::select! {
                    () = &mut streams, if !read => read = true,
                    answer = process.connection.answer() => break answer,
                }
            }
        };
        let ended = match longest.is_zero() {
            true => Some(end.await),
            false => timeout(longest, end).await.ok(),
        };
        let Some(answer) = ended else {
            let kill = Request::Kill { signal: libc::SIGKILL };
            process
                .connection
                .send(&kill, &[])
                .await
                .map_err(error_context("failed to kill the timed-out exec process"))?;
            let _ = timeout(KILLED_TIMEOUT, process.connection.answer()).await;
            let what = format!(
                "command {name:?} timed out after {} s and was killed",
                longest.as_secs_f64()
            );
            return Err(RuntimeError::Timeout(what));
        };
        if !read {
            // A background process may hold the streams open forever.
            let _ = timeout(LAST_OUTPUT_TIMEOUT, &mut streams).await;
        }
        drop(streams);
        match answer.map_err(error_context("failed to wait for the exec process"))? {
            Response::Exited { exit, .. } => Ok(v1::ExecSyncResponse {
                stdout: stdout.into(),
                stderr: stderr.into(),
                exit_code: exit.code,
            }),
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn open_exec(
        &self,
        container: &Arc<Container>,
        request: v1::ExecRequest,
    ) -> Result<Session, RuntimeError> {
        let making = || error_context("failed to create exec streams");
        if request.tty {
            let mut process = self.spawn(container, request.cmd, None).await?;
            let terminal = process.terminal.take();
            let none = || RuntimeError::Failed("pod shim returned no terminal for the exec process".to_owned());
            let terminal = terminal.ok_or_else(none)?;
            let streams = Terminal::open(&terminal).map_err(making())?;
            let (resize, sizes) = mpsc::channel(4);
            let exit = self.follow(process.connection, Some((terminal, sizes)));
            return Ok(Session {
                stdin: request.stdin.then(|| Box::pin(streams.1) as _),
                stdout: request.stdout.then(|| Box::pin(streams.0) as _),
                stderr: None,
                resize: Some(resize),
                exit,
            });
        }
        let (stdin, input) = open_input(request.stdin).map_err(making())?;
        let (stdout, output) = open_output(request.stdout).map_err(making())?;
        let (stderr, errors) = open_output(request.stderr).map_err(making())?;
        let process = self
            .spawn(container, request.cmd, Some([input, output, errors]))
            .await?;
        Ok(Session {
            stdin: stdin.map(|stream| Box::pin(stream) as _),
            stdout: stdout.map(|stream| Box::pin(stream) as _),
            stderr: stderr.map(|stream| Box::pin(stream) as _),
            resize: None,
            exit: self.follow(process.connection, None),
        })
    }

    /// Waits for a process to exit, forwarding resize events to its terminal meanwhile.
    fn follow(
        &self,
        mut connection: Connection,
        terminal: Option<(OwnedFd, mpsc::Receiver<TerminalSize>)>,
    ) -> oneshot::Receiver<Result<i32, RuntimeError>> {
        let (told, exit) = oneshot::channel();
        let stop = self.0.options.stop.clone();
        task::isolated("exec session", async move {
            let resize = async {
                if let Some((terminal, mut sizes)) = terminal {
                    while let Some(size) = sizes.recv().await {
                        let _ = os::set_window_size(terminal.as_fd(), size.width, size.height);
                    }
                }
                // The terminal closes with its last user, which sends the process a hangup.
                std::future::pending::<()>().await;
            };
            let code = tokio::select! {
                answer = connection.answer() => match answer {
                    Ok(Response::Exited { exit, .. }) => Ok(exit.code),
                    Ok(other) => Err(unexpected(&other)),
                    Err(error) => Err(RuntimeError::Unavailable(format!("container stopped during exec: {error}"))),
                },
                () = resize => return,
                () = stop.cancelled() => return,
            };
            // The receiver may have been dropped.
            let _ = told.send(code);
        })
        .spawn_tracked(&self.0.tasks);
        exit
    }

    pub(super) async fn open_attach(
        &self,
        container: &Arc<Container>,
        request: v1::AttachRequest,
    ) -> Result<Session, RuntimeError> {
        let terminal = container.record.lock().terminal;
        if container.pid().is_none() {
            return Err(RuntimeError::Failed(format!(
                "container {} is not running",
                container.id
            )));
        }
        let making = || error_context("failed to create attach streams");
        let (stdin, input) = open_input(request.stdin).map_err(making())?;
        let (stdout, output) = open_output(request.stdout).map_err(making())?;
        let (stderr, errors) = open_output(request.stderr && !terminal).map_err(making())?;
        let wanted = [
            (stdin.is_some(), &input),
            (stdout.is_some(), &output),
            (stderr.is_some(), &errors),
        ];
        let descriptors: Vec<_> = wanted
            .iter()
            .filter(|(wanted, _)| *wanted)
            .map(|(_, end)| end.as_fd())
            .collect();
        let attach = Request::Attach {
            container: container.id.clone(),
            input: stdin.is_some(),
            output: stdout.is_some(),
            errors: stderr.is_some(),
        };
        let connection = Connection::request(&container.sandbox.dirs.run, &attach, &descriptors).await;
        let mut connection = connection.map_err(error_context("failed to communicate with the pod shim"))?;

        let (told, exit) = oneshot::channel();
        let (resize, mut sizes) = mpsc::channel::<TerminalSize>(4);
        let stop = self.0.options.stop.clone();
        task::isolated("attach session", async move {
            let mut open = true;
            let end = loop {
                tokio::select! {
                    size = sizes.recv(), if open => match size {
                        Some(TerminalSize { width, height }) => {
                            let _ = connection.send(&Request::Resize { width, height }, &[]).await;
                        }
                        None => open = false,
                    },
                    answer = connection.answer() => break match answer {
                        Ok(Response::Failed(failure)) => Err(RuntimeError::Failed(failure.message)),
                        Ok(_) => Ok(0),
                        Err(error) => Err(RuntimeError::Unavailable(error.to_string())),
                    },
                    () = stop.cancelled() => return,
                }
            };
            let _ = told.send(end);
        })
        .spawn_tracked(&self.0.tasks);
        Ok(Session {
            stdin: stdin.map(|stream| Box::pin(stream) as _),
            stdout: stdout.map(|stream| Box::pin(stream) as _),
            stderr: stderr.map(|stream| Box::pin(stream) as _),
            resize: terminal.then_some(resize),
            exit,
        })
    }

    /// Connects to a port on a pod's loopback interface.
    pub(super) async fn connect(
        &self,
        sandbox: &Arc<Sandbox>,
        port: u16,
    ) -> Result<Pin<Box<dyn Duplex>>, RuntimeError> {
        if !sandbox.is_ready() {
            return Err(RuntimeError::Failed(format!("sandbox {} is not running", sandbox.id)));
        }
        let network = sandbox.dirs.namespace("network");
        let files: Vec<PathBuf> = network.exists().then_some(network).into_iter().collect();
        let connected = blocking(move || {
            let connect = move || {
                let to = |ip: IpAddr| std::net::TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_TIMEOUT);
                to(Ipv4Addr::LOCALHOST.into()).or_else(|first| to(Ipv6Addr::LOCALHOST.into()).map_err(|_| first))
            };
            namespaces::enter(&files, connect)
                .map_err(error_context(format!("failed to connect to port {port} in the pod")))
        });
        let stream = connected.await?;
        let stream = stream
            .set_nonblocking(true)
            .and_then(|()| tokio::net::TcpStream::from_std(stream));
        Ok(Box::pin(stream.map_err(error_context(
            "failed to set up the port-forward connection",
        ))?))
    }
}

/// Writes `process.json` and `launch` for an exec process: the container's own, with another command.
fn write_process(
    container: &std::path::Path,
    dir: &std::path::Path,
    command: Vec<String>,
    terminal: bool,
    pid: Option<i32>,
) -> io::Result<()> {
    let config: serde_json::Value =
        serde_json::from_slice(&input::read(container.join("config.json"), input::FILE_BYTES_MAX)?)?;
    let mut process = config["process"].clone();
    process["terminal"] = terminal.into();
    if let Some(limits) = process["rlimits"].as_array_mut() {
        limits.retain(|limit| limit["type"] != FILE_SIZE_LIMIT || !pid.is_some_and(may_write_files));
    }
    let mut launch = Launch::decode(input::read(container.join("launch"), input::FILE_BYTES_MAX)?.as_slice())
        .map_err(io::Error::other)?;
    if let Some(guest) = &mut launch.guest {
        guest.compiled.take_if(|_| command.first() != launch.args.first());
        guest.message_path = None;
    }
    launch.args = command;
    // Container-wide setup was already done at container start.
    launch.propagation.clear();
    launch.late_mounts.clear();
    launch.shared_root = false;
    launch.settings.clear();
    launch.device_program.clear();
    launch.device_dirs.clear();
    if let Some(users) = &mut launch.users {
        users.user = Some(process_user(&process["user"]));
        process["user"] = serde_json::json!({ "uid": 0, "gid": 0 });
    }
    if terminal && !launch.env.iter().any(|pair| pair.starts_with(b"TERM=")) {
        launch.env.push(b"TERM=xterm".to_vec());
    }
    fs::create_dir_all(dir)?;
    fs::write(dir.join("process.json"), process.to_string())?;
    fs::write(dir.join("launch"), launch.encode_to_vec())
}

/// Returns true if a process has no file size limit of zero. The kubelet lifts that limit while a container runs.
fn may_write_files(pid: i32) -> bool {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap_or_default();
    let values = limits.lines().find_map(|line| line.strip_prefix("Max file size"));
    values.is_some_and(|values| values.split_whitespace().next() != Some("0"))
}

/// Parses the `user` of an OCI process spec.
fn process_user(user: &serde_json::Value) -> ProcessUser {
    let id = |id: &serde_json::Value| id.as_u64().and_then(|id| u32::try_from(id).ok()).unwrap_or_default();
    let more = user["additionalGids"].as_array().into_iter().flatten();
    let mut groups = vec![id(&user["gid"])];
    groups.extend(more.map(id).filter(|group| *group != id(&user["gid"])));
    ProcessUser {
        uid: id(&user["uid"]),
        groups,
    }
}

/// Reads a stream to its end, keeping at most `bytes_max` and [`OUTPUT_BYTES_MAX`].
async fn keep(from: &mut pipe::Receiver, into: &mut Vec<u8>, bytes_max: usize) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let room = bytes_max.min(OUTPUT_BYTES_MAX) - into.len();
        into.extend_from_slice(&buffer[..length.min(room)]);
    }
}

fn null() -> io::Result<OwnedFd> {
    Ok(fs::OpenOptions::new().read(true).write(true).open("/dev/null")?.into())
}

/// Returns our end and the process's end of a stdin pipe. If stdin is not wanted, the process gets `/dev/null`.
fn open_input(wanted: bool) -> io::Result<(Option<Input>, OwnedFd)> {
    if !wanted {
        return Ok((None, null()?));
    }
    let (theirs, ours) = io::pipe()?;
    let ours = pipe::Sender::from_owned_fd(ours.into())?;
    Ok((Some(Input(Some(ours))), theirs.into()))
}

/// Write end of a stdin pipe. Shutdown closes the pipe so that the reader sees EOF; a plain pipe closes only on drop.
struct Input(Option<pipe::Sender>);

impl Input {
    fn open(&mut self) -> io::Result<Pin<&mut pipe::Sender>> {
        self.0
            .as_mut()
            .map(Pin::new)
            .ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }
}

impl AsyncWrite for Input {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.open()?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Some(pipe) => Pin::new(pipe).poll_flush(context),
            None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0 = None;
        Poll::Ready(Ok(()))
    }
}

/// Returns our end and the process's end of an output pipe. If the output is not wanted, the process gets `/dev/null`.
fn open_output(wanted: bool) -> io::Result<(Option<pipe::Receiver>, OwnedFd)> {
    if !wanted {
        return Ok((None, null()?));
    }
    let (ours, theirs) = io::pipe()?;
    Ok((Some(pipe::Receiver::from_owned_fd(ours.into())?), theirs.into()))
}

/// A pty master whose EIO reads as EOF.
struct Terminal<T>(T);

impl Terminal<()> {
    fn open(terminal: &OwnedFd) -> io::Result<(Terminal<pipe::Receiver>, pipe::Sender)> {
        os::set_nonblocking(terminal)?;
        let read = pipe::Receiver::from_owned_fd_unchecked(terminal.try_clone()?)?;
        let write = pipe::Sender::from_owned_fd_unchecked(terminal.try_clone()?)?;
        Ok((Terminal(read), write))
    }
}

impl AsyncRead for Terminal<pipe::Receiver> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match ready!(Pin::new(&mut self.0).poll_read(cx, buffer)) {
            // A pty master returns EIO once the last process has closed the slave.
            Err(error) if error.raw_os_error() == Some(libc::EIO) => Poll::Ready(Ok(())),
            done => Poll::Ready(done),
        }
    }
}
