//! The shim's event loop: serves runtime requests and reaps the pod's containers.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Instant;

use nix::sys::signalfd::SignalFd;
use rustix::process::WaitOptions;

use super::exec::Target;
use super::log::now;
use super::task::Task;
use super::worker::{self, Job, Streams};
use crate::cgroup;
use crate::os;
use crate::protocol::{Exit, Failure, MESSAGE_BYTES_MAX, Request, Response, Start, VERSION, line, take_line};

/// Maximum number of concurrent connections. Each exec process that is waited for holds one.
const PEERS_MAX: usize = 256;

/// Size of the buffer shared by all stream copies.
const BUFFER_BYTES: usize = 32 * 1024;

/// A connection from the runtime.
struct Peer {
    key: u32,
    socket: UnixStream,
    received: Vec<u8>,
    descriptors: Vec<OwnedFd>,
    /// True if the peer is subscribed to container exits.
    watching: bool,
    /// PID of the exec process that the peer started.
    process: Option<i32>,
    /// Container that the peer is attached to.
    attached: Option<String>,
}

/// A forked child that is starting a container or exec process.
struct Worker {
    pid: i32,
    result: UnixStream,
    /// Key of the peer that receives the result.
    peer: u32,
    /// The container being started; `None` for an exec process.
    container: Option<String>,
}

/// State of a shim.
pub(super) struct Shim {
    listener: UnixListener,
    signals: SignalFd,
    peers: Vec<Peer>,
    next_peer: u32,
    workers: Vec<Worker>,
    tasks: Vec<Task>,
    buffer: Vec<u8>,
    /// Key of the peer that sent `End`.
    ending: Option<u32>,
    /// True after SIGTERM (host shutdown): exit as soon as no container is running.
    leaving: bool,
}

impl Shim {
    pub(super) fn new(listener: UnixListener, signals: SignalFd) -> Shim {
        Shim {
            listener,
            signals,
            peers: Vec::new(),
            next_peer: 1,
            workers: Vec::new(),
            tasks: Vec::new(),
            buffer: vec![0; BUFFER_BYTES],
            ending: None,
            leaving: false,
        }
    }

    /// Runs the event loop until the pod is stopped.
    pub(super) fn run(mut self) -> io::Result<()> {
        self.listener.set_nonblocking(true)?;
        let mut watched = Vec::new();
        loop {
            if self.over() {
                return Ok(());
            }
            watched.clear();
            let read = |fd: BorrowedFd<'_>| os::PollFd::new(fd, true, false);
            watched.extend([read(self.signals.as_fd()), read(self.listener.as_fd())]);
            self.tasks.iter().for_each(|task| task.watch(&mut watched));
            watched.extend(self.workers.iter().map(|worker| read(worker.result.as_fd())));
            watched.extend(self.peers.iter().map(|peer| read(peer.socket.as_fd())));
            let deadline = self.tasks.iter().filter_map(Task::deadline).min();
            os::poll(
                &mut watched,
                deadline.map(|at| at.saturating_duration_since(Instant::now())),
            )?;

            let mut events = watched.iter().copied();
            let signals = events.next().is_some_and(os::PollFd::ready);
            let callers = events.next().is_some_and(os::PollFd::ready);
            for task in &mut self.tasks {
                task.proceed(&mut events, &mut self.buffer);
            }
            let mut ready = |count: usize| -> Vec<usize> {
                let events = events.by_ref().take(count).enumerate();
                events.filter(|(_, event)| event.ready()).map(|(at, _)| at).collect()
            };
            let workers = ready(self.workers.len());
            let talking: Vec<u32> = ready(self.peers.len())
                .into_iter()
                .map(|at| self.peers[at].key)
                .collect();

            // Iterate in reverse, because finished workers are removed from the list.
            workers.into_iter().rev().for_each(|at| self.collect_result(at));
            if signals {
                self.handle_signals();
            }
            talking.into_iter().for_each(|peer| self.read_requests(peer));
            if callers {
                self.accept();
            }
            self.release_finished();
        }
    }

    /// Returns whether the shim should exit.
    fn over(&mut self) -> bool {
        let all = |done: &dyn Fn(&Task) -> bool| self.workers.is_empty() && self.tasks.iter().all(done);
        match self.ending {
            Some(peer) if all(&|task| task.ended) => {
                self.answer(peer, &Response::Done, &[]);
                true
            }
            None if self.leaving && all(&|task| task.ended || task.start.pause) => {
                for pid in self.tasks.iter().filter_map(|task| task.pid) {
                    let _ = os::kill(pid, libc::SIGKILL, false);
                }
                true
            }
            _ => false,
        }
    }

    fn accept(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            if self.peers.len() >= PEERS_MAX || socket.set_nonblocking(true).is_err() {
                continue;
            }
            self.peers.push(Peer {
                key: self.next_peer,
                socket,
                received: Vec::new(),
                descriptors: Vec::new(),
                watching: false,
                process: None,
                attached: None,
            });
            self.next_peer = self.next_peer.wrapping_add(1);
        }
    }

    /// Sends a response. Responses are small, so a peer whose socket buffer is full has stopped reading and is dropped.
    fn answer(&mut self, peer: u32, answer: &Response, descriptors: &[BorrowedFd<'_>]) {
        let line = line(answer);
        if let Some(at) = self.peers.iter().position(|known| known.key == peer) {
            let sent = os::send(self.peers[at].socket.as_fd(), &line, descriptors);
            if !sent.is_ok_and(|sent| sent == line.len()) {
                self.forget(peer);
            }
        }
    }

    fn forget(&mut self, peer: u32) {
        self.peers.retain(|known| known.key != peer);
        self.tasks.iter_mut().for_each(|task| task.detach(peer));
    }

    /// Reads and handles a peer's requests.
    fn read_requests(&mut self, key: u32) {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.key == key) else {
            return;
        };
        let received = os::receive(peer.socket.as_fd(), &mut self.buffer, &mut peer.descriptors);
        match received {
            Ok(length) if length > 0 && peer.received.len() + length <= MESSAGE_BYTES_MAX => {
                peer.received.extend_from_slice(&self.buffer[..length]);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            _ => return self.forget(key),
        }
        while let Some(peer) = self.peers.iter_mut().find(|peer| peer.key == key) {
            let Some(line) = take_line(&mut peer.received) else {
                return;
            };
            let descriptors = std::mem::take(&mut peer.descriptors);
            let done = match serde_json::from_slice(&line) {
                Ok(request) => self.serve(key, request, descriptors),
                Err(error) => Err(Failure::other(format!(
                    "pod shim does not support the request: {error}"
                ))),
            };
            if let Err(failure) = done {
                self.answer(key, &Response::Failed(failure), &[]);
            }
        }
    }

    fn task(&mut self, container: &str) -> Result<&mut Task, Failure> {
        let running = |task: &&mut Task| task.start.container == container && !task.ended;
        let none = || Failure::other(format!("container {container} is not running"));
        self.tasks.iter_mut().find(running).ok_or_else(none)
    }

    fn serve(&mut self, key: u32, request: Request, descriptors: Vec<OwnedFd>) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::other(error.to_string());
        match request {
            Request::Watch => {
                let running = self.tasks.iter().filter_map(|task| {
                    Some(Response::Running {
                        container: task.start.container.clone(),
                        pid: task.pid?,
                        started_at: task.started_at,
                    })
                });
                let mut answers = vec![Response::Pod { version: VERSION }];
                answers.extend(running);
                answers.push(Response::Listed);
                answers.iter().for_each(|answer| self.answer(key, answer, &[]));
                self.peers
                    .iter_mut()
                    .filter(|peer| peer.key == key)
                    .for_each(|peer| peer.watching = true);
                return Ok(());
            }
            Request::Start(start) => return self.start(key, start),
            Request::Exec {
                container,
                dir,
                terminal,
            } => {
                let task = self.task(&container)?;
                let starting = || Failure::other(format!("container {container} is not running"));
                let target = Target::open(&task.start, task.pid.ok_or_else(starting)?).map_err(failed)?;
                let mut descriptors = descriptors.into_iter();
                let streams = Streams {
                    input: descriptors.next(),
                    output: descriptors.next(),
                    errors: descriptors.next(),
                };
                let job = Job::Exec { target, dir, terminal };
                return self.fork(key, None, job, streams);
            }
            Request::Kill { signal } => {
                let process = self
                    .peers
                    .iter()
                    .find(|peer| peer.key == key)
                    .and_then(|peer| peer.process);
                return process
                    .map_or(Ok(()), |pid| os::kill(pid, signal, true))
                    .map_err(failed);
            }
            Request::Attach {
                container,
                input,
                output,
                errors,
            } => {
                self.task(&container)?
                    .attach(key, [input, output, errors], descriptors)
                    .map_err(failed)?;
                let peer = self.peers.iter_mut().find(|peer| peer.key == key);
                peer.into_iter()
                    .for_each(|peer| peer.attached = Some(container.clone()));
                return Ok(());
            }
            Request::Resize { width, height } => {
                let peer = self.peers.iter().find(|peer| peer.key == key);
                if let Some(container) = peer.and_then(|peer| peer.attached.clone()) {
                    self.task(&container)?.resize(width, height);
                }
                return Ok(());
            }
            Request::Signal { container, signal } => {
                if let Some(pid) = self.task(&container).ok().and_then(|task| task.pid) {
                    os::kill(pid, signal, false).map_err(failed)?;
                }
            }
            Request::Reopen { container } => self.task(&container)?.reopen_log().map_err(failed)?,
            Request::End => {
                self.ending = Some(key);
                let workers = self.workers.iter().map(|worker| worker.pid);
                for pid in workers.chain(self.tasks.iter().filter_map(|task| task.pid)) {
                    os::kill(pid, libc::SIGKILL, false).map_err(failed)?;
                }
                return Ok(());
            }
        }
        self.answer(key, &Response::Done, &[]);
        Ok(())
    }

    fn start(&mut self, key: u32, start: Start) -> Result<(), Failure> {
        if self.ending.is_some() {
            return Err(Failure::other("sandbox is stopping"));
        }
        if let Ok(task) = self.task(&start.container) {
            let (pid, started_at) = (task.pid, task.started_at);
            let Some(pid) = pid else {
                return Err(Failure::other("container is already starting"));
            };
            let container = start.container;
            self.answer(
                key,
                &Response::Running {
                    container,
                    pid,
                    started_at,
                },
                &[],
            );
            return Ok(());
        }
        let container = start.container.clone();
        let (task, streams) = Task::new(start.clone())
            .map_err(|error| Failure::other(format!("failed to open the container's log or stdio: {error}")))?;
        self.fork(key, Some(container), Job::Start(start), streams)?;
        self.tasks.push(task);
        Ok(())
    }

    /// Forks a worker for a job.
    fn fork(&mut self, peer: u32, container: Option<String>, job: Job, streams: Streams) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::other(format!("failed to fork the shim worker: {error}"));
        let (result, theirs) = UnixStream::pair().map_err(failed)?;
        result.set_nonblocking(true).map_err(failed)?;
        match os::fork().map_err(failed)? {
            os::Forked::Child => worker::run(job, streams, theirs),
            os::Forked::Parent { child } => {
                self.workers.push(Worker {
                    pid: child,
                    result,
                    peer,
                    container,
                });
                Ok(())
            }
        }
    }

    /// Collects a worker's result, if it is available.
    fn collect_result(&mut self, at: usize) {
        let mut descriptors = Vec::new();
        let received = os::receive(self.workers[at].result.as_fd(), &mut self.buffer, &mut descriptors);
        let early = || Response::Failed(Failure::other("shim worker was killed before it started the process"));
        let answer = match received {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Ok(length) => serde_json::from_slice(&self.buffer[..length]).unwrap_or_else(|_| early()),
            Err(_) => early(),
        };
        let worker = self.workers.swap_remove(at);
        let terminal = descriptors.pop();
        let Some(container) = worker.container else {
            if let (Response::Running { pid, .. }, Some(peer)) =
                (&answer, self.peers.iter_mut().find(|peer| peer.key == worker.peer))
            {
                peer.process = Some(*pid);
            }
            let terminal: Vec<_> = terminal.iter().map(AsFd::as_fd).collect();
            return self.answer(worker.peer, &answer, &terminal);
        };
        let task = self
            .tasks
            .iter()
            .position(|task| task.start.container == container && !task.ended);
        let answer = match (answer, task) {
            (Response::Running { pid, started_at, .. }, Some(task)) => {
                match self.tasks[task].runs(pid, started_at, terminal) {
                    Ok(()) => Response::Running {
                        container,
                        pid,
                        started_at,
                    },
                    Err(error) => {
                        let _ = os::kill(pid, libc::SIGKILL, false);
                        Response::Failed(Failure::other(format!(
                            "failed to open the container's terminal: {error}"
                        )))
                    }
                }
            }
            (answer, task) => {
                task.into_iter().for_each(|task| drop(self.tasks.swap_remove(task)));
                answer
            }
        };
        self.answer(worker.peer, &answer, &[]);
    }

    fn handle_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            self.leaving |= signal.ssi_signo == libc::SIGTERM.cast_unsigned();
        }
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            let signal = status.terminating_signal().map(|signal| 128 + signal);
            if let Some(code) = status.exit_status().or(signal) {
                self.ended(pid.as_raw_nonzero().get(), code);
            }
        }
    }

    /// Handles the exit of a child process.
    fn ended(&mut self, pid: i32, code: i32) {
        let knows = |pod: &Shim| {
            pod.tasks.iter().any(|task| task.pid == Some(pid)) || pod.peers.iter().any(|peer| peer.process == Some(pid))
        };
        if !knows(self) {
            // A worker's process is reparented to the shim when the worker exits. The worker's result has been sent by
            // then, but may still be unread.
            (0..self.workers.len()).rev().for_each(|at| self.collect_result(at));
        }
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.process == Some(pid)) {
            peer.process = None;
            let key = peer.key;
            let exit = Exit {
                finished_at: now(),
                code,
                ..Exit::default()
            };
            let container = String::new();
            return self.answer(key, &Response::Exited { container, exit }, &[]);
        }
        let Some(task) = self.tasks.iter_mut().find(|task| task.pid == Some(pid)) else {
            return;
        };
        if let Some(group) = task.start.leftovers.clone() {
            // Kill in a child, because it can be slow and would stall other containers' output.
            if let Ok(os::Forked::Child) = os::fork() {
                let killed = cgroup::kill_all(&group);
                os::exit(i32::from(killed.is_err()));
            }
        }
        let exit = task.end(code, &mut self.buffer);
        let container = task.start.container.clone();
        let answer = Response::Exited { container, exit };
        let watching: Vec<u32> = self
            .peers
            .iter()
            .filter(|peer| peer.watching)
            .map(|peer| peer.key)
            .collect();
        watching.into_iter().for_each(|peer| self.answer(peer, &answer, &[]));
    }

    /// Drops exited containers whose output is drained, and sends `Done` to attached peers that have no streams left.
    /// A peer that has missed output gets a failure instead.
    fn release_finished(&mut self) {
        let cut = Vec::from_iter(self.tasks.iter_mut().flat_map(|task| task.cut.drain(..)));
        for key in cut {
            let message = "the output is incomplete, because the client stopped reading it; see `kubectl logs`";
            self.answer(key, &Response::Failed(Failure::other(message)), &[]);
            self.forget(key);
        }
        self.tasks.retain(|task| !(task.ended && task.silent()));
        let listens = |peer: &Peer| self.tasks.iter().any(|task| task.has_client(peer.key));
        let attached = self.peers.iter().filter(|peer| peer.attached.is_some());
        let left: Vec<u32> = attached.filter(|peer| !listens(peer)).map(|peer| peer.key).collect();
        for key in left {
            self.peers
                .iter_mut()
                .filter(|peer| peer.key == key)
                .for_each(|peer| peer.attached = None);
            self.answer(key, &Response::Done, &[]);
        }
    }
}
