//! Host processes that stand in for containers and exec commands.

use std::ffi::OsStr;
use std::future::Future;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future;
use jiff::Timestamp;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::{RuntimeError, Session, TerminalSize, v1};

const PIPE_BYTES: usize = 64 * 1024;

fn failed(what: &str, error: &io::Error) -> RuntimeError {
    RuntimeError::Failed(format!("{what}: {error}"))
}

fn code(ended: io::Result<ExitStatus>) -> i32 {
    ended.map_or(255, |status| {
        status
            .code()
            .unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
    })
}

fn spawn(words: &[String], envs: &[v1::KeyValue]) -> Result<Child, RuntimeError> {
    let (program, arguments) = words
        .split_first()
        .ok_or_else(|| RuntimeError::Invalid("no command".into()))?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .envs(envs.iter().map(|pair| (&pair.key, OsStr::from_bytes(&pair.value))))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command.spawn().map_err(|error| failed(program, &error))
}

/// A container log in the CRI format.
pub(super) struct Log(std::fs::File);

impl Log {
    pub(crate) fn open(path: &Path) -> Result<Self, RuntimeError> {
        let folder = path.parent().unwrap_or(path);
        let mut options = std::fs::File::options();
        std::fs::create_dir_all(folder)
            .and_then(|()| options.create(true).append(true).open(path))
            .map(Self)
            .map_err(|error| failed(&path.display().to_string(), &error))
    }

    fn write(&mut self, stream: &str, line: &[u8]) -> io::Result<()> {
        let time = Timestamp::now();
        let (tag, text) = match line.strip_suffix(b"\n") {
            Some(text) => ("F", text),
            None => ("P", line),
        };
        let head = format!("{time} {stream} {tag} ");
        self.0.write_all(&[head.as_bytes(), text, b"\n"].concat())
    }
}

/// The process of a container.
#[derive(Clone)]
pub(super) struct Process {
    log: Arc<Mutex<Log>>,
    stdin: Arc<tokio::sync::Mutex<Option<ChildStdin>>>,
    /// Output chunks, each flagged true if it came from stderr.
    output: broadcast::Sender<(bool, Bytes)>,
    wanted_end: CancellationToken,
    end: CancellationToken,
}

impl Process {
    /// Starts the process. The returned future resolves to its exit code.
    pub(crate) fn start(
        config: &v1::ContainerConfig,
        log: Log,
    ) -> Result<(Self, impl Future<Output = i32> + Send + use<>), RuntimeError> {
        let words = [&config.command[..], &config.args[..]].concat();
        let mut child = spawn(&words, &config.envs)?;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let process = Self {
            log: Arc::new(Mutex::new(log)),
            stdin: Arc::new(tokio::sync::Mutex::new(stdin.filter(|_| config.stdin))),
            output: broadcast::channel(256).0,
            wanted_end: CancellationToken::new(),
            end: CancellationToken::new(),
        };
        let own = process.clone();
        let ending = async move {
            let running = async {
                let written = future::join(own.record(false, stdout), own.record(true, stderr));
                future::join(written, child.wait()).await.1
            };
            let ended = own.wanted_end.run_until_cancelled(running).await;
            let code = match ended {
                Some(ended) => code(ended),
                None => {
                    let _ = child.kill().await;
                    137
                }
            };
            own.end.cancel();
            code
        };
        Ok((process, ending))
    }

    async fn record(&self, is_error: bool, from: Option<impl AsyncRead + Unpin>) {
        let Some(from) = from else { return };
        let (mut from, mut line) = (BufReader::new(from), Vec::new());
        while let Ok(1..) = from.read_until(b'\n', &mut line).await {
            let stream = if is_error { "stderr" } else { "stdout" };
            let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
            log.write(stream, &line).expect("failed to write container log");
            drop(log);
            let _ = self.output.send((is_error, std::mem::take(&mut line).into()));
        }
    }

    pub(crate) fn reopen_log(&self, path: &Path) -> Result<(), RuntimeError> {
        *self.log.lock().unwrap_or_else(PoisonError::into_inner) = Log::open(path)?;
        Ok(())
    }

    /// Kills the process and waits for it to exit.
    pub(crate) async fn kill(&self) {
        self.wanted_end.cancel();
        self.end.cancelled().await;
    }

    pub(crate) fn attach(&self, request: &v1::AttachRequest) -> Session {
        let (stdin, mut typed) = tokio::io::duplex(PIPE_BYTES);
        let (stdout, mut out) = tokio::io::duplex(PIPE_BYTES);
        let (stderr, mut err) = tokio::io::duplex(PIPE_BYTES);
        let (exit, told) = oneshot::channel();
        let (own, mut output, reads) = (self.clone(), self.output.subscribe(), request.stdin);
        tokio::spawn(async move {
            let input = async {
                if reads && let Some(mut stdin) = own.stdin.lock().await.take() {
                    let _ = tokio::io::copy(&mut typed, &mut stdin).await;
                }
            };
            let written = async {
                loop {
                    let (is_error, data) = tokio::select! {
                        biased;
                        Ok(piece) = output.recv() => piece,
                        () = own.end.cancelled() => return,
                    };
                    let to = if is_error { &mut err } else { &mut out };
                    let _ = to.write_all(&data).await;
                }
            };
            future::join(input, written).await;
            let _ = exit.send(Ok(0));
        });
        Session {
            stdin: request.stdin.then(|| Box::pin(stdin) as _),
            stdout: request.stdout.then(|| Box::pin(stdout) as _),
            stderr: request.stderr.then(|| Box::pin(stderr) as _),
            resize: None,
            exit: told,
        }
    }
}

/// Runs a command to completion.
pub(super) async fn run(words: &[String], timeout: Duration) -> Result<v1::ExecSyncResponse, RuntimeError> {
    let mut child = spawn(words, &[])?;
    drop(child.stdin.take());
    let limit = if timeout.is_zero() { Duration::MAX } else { timeout };
    let ended = tokio::time::timeout(limit, child.wait_with_output()).await;
    let output = ended
        .map_err(|_| RuntimeError::Timeout("command timed out".into()))?
        .map_err(|error| failed("failed to wait for command", &error))?;
    Ok(v1::ExecSyncResponse {
        stdout: output.stdout.into(),
        stderr: output.stderr.into(),
        exit_code: code(Ok(output.status)),
    })
}

/// Runs a command and returns its streams.
pub(super) fn exec(request: &v1::ExecRequest) -> Result<Session, RuntimeError> {
    let mut child = spawn(&request.cmd, &[])?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (exit, told) = oneshot::channel();
    let mut session = Session {
        stdin: stdin.filter(|_| request.stdin).map(|pipe| Box::pin(pipe) as _),
        stdout: None,
        stderr: None,
        resize: None,
        exit: told,
    };
    if request.tty {
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        let (resize, sizes) = mpsc::channel(4);
        session.stdout = Some(Box::pin(ours));
        session.resize = Some(resize);
        tokio::spawn(terminal(stdout, sizes, theirs));
    } else {
        session.stdout = stdout.filter(|_| request.stdout).map(|pipe| Box::pin(pipe) as _);
        session.stderr = stderr.filter(|_| request.stderr).map(|pipe| Box::pin(pipe) as _);
    }
    tokio::spawn(async move {
        let _ = exit.send(Ok(code(child.wait().await)));
    });
    Ok(session)
}

async fn terminal(
    output: Option<impl AsyncRead + Unpin>,
    mut sizes: mpsc::Receiver<TerminalSize>,
    mut screen: DuplexStream,
) {
    let Some(mut output) = output else { return };
    let mut buffer = vec![0; 4096];
    loop {
        tokio::select! {
            Some(TerminalSize { width, height }) = sizes.recv() => {
                let _ = screen.write_all(format!("{width}x{height}\n").as_bytes()).await;
            }
            read = output.read(&mut buffer) => match read {
                Ok(length @ 1..) => drop(screen.write_all(&buffer[..length]).await),
                _ => return,
            },
        }
    }
}
