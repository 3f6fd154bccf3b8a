//! The shim of a pod: parent of its containers, for as long as it has any.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Instant;

use nix::sys::signalfd::SignalFd;
use rustix::process::WaitOptions;

use super::log::now;
use super::task::Task;
use super::worker::{self, Job, Streams};
use crate::cgroup;
use crate::os;
use crate::protocol::{Answer, Exit, Failure, MESSAGE_BYTES_MAX, Request, Start, VERSION, line, take_line};

/// Connections at a time. Each process in a container that somebody waits for has one.
const PEERS_MAX: usize = 256;

/// Size of the buffer through which all output goes.
const BUFFER_BYTES: usize = 32 * 1024;

/// A connection from the runtime.
struct Peer {
    key: u32,
    socket: UnixStream,
    received: Vec<u8>,
    descriptors: Vec<OwnedFd>,
    /// Hears of the ends of containers.
    watching: bool,
    /// The process that it has started.
    process: Option<i32>,
    /// The container whose streams it has.
    attached: Option<String>,
}

/// A child that makes something.
struct Worker {
    pid: i32,
    result: UnixStream,
    /// Who is to hear of it.
    peer: u32,
    /// The container that is to start; `None` for a process in one.
    container: Option<String>,
}

/// The pod.
pub(super) struct Pod {
    listener: UnixListener,
    signals: SignalFd,
    peers: Vec<Peer>,
    next_peer: u32,
    workers: Vec<Worker>,
    tasks: Vec<Task>,
    buffer: Vec<u8>,
    /// Who has asked for the end.
    ending: Option<u32>,
    /// The machine goes down: when nothing runs any more, this process is in the way.
    leaving: bool,
}

impl Pod {
    pub(super) fn new(listener: UnixListener, signals: SignalFd) -> Pod {
        Pod {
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

    /// Serves the pod until its end.
    pub(super) fn run(mut self) -> io::Result<()> {
        self.listener.set_nonblocking(true)?;
        let mut watched = Vec::new();
        loop {
            if self.over() {
                return Ok(());
            }
            watched.clear();
            let read = |fd: BorrowedFd<'_>| os::Watched::new(fd, true, false);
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
            let signals = events.next().is_some_and(os::Watched::ready);
            let callers = events.next().is_some_and(os::Watched::ready);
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

            // From the end, as settled ones leave the list.
            workers.into_iter().rev().for_each(|at| self.settle(at));
            if signals {
                self.heed_signals();
            }
            talking.into_iter().for_each(|peer| self.hear(peer));
            if callers {
                self.accept();
            }
            self.let_go();
        }
    }

    /// Whether there is nothing left to do, now or ever.
    fn over(&mut self) -> bool {
        let all = |done: &dyn Fn(&Task) -> bool| self.workers.is_empty() && self.tasks.iter().all(done);
        match self.ending {
            Some(peer) if all(&|task| task.ended) => {
                self.answer(peer, &Answer::Done, &[]);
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

    /// Sends an answer. Answers are small: a peer whose buffer has no room for one has stopped listening.
    fn answer(&mut self, peer: u32, answer: &Answer, descriptors: &[BorrowedFd<'_>]) {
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

    /// Reads what a peer says.
    fn hear(&mut self, key: u32) {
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
                    "the shim of this pod doesn't know the request: {error}"
                ))),
            };
            if let Err(failure) = done {
                self.answer(key, &Answer::Failed(failure), &[]);
            }
        }
    }

    fn task(&mut self, container: &str) -> Result<&mut Task, Failure> {
        let running = |task: &&mut Task| task.start.container == container && !task.ended;
        let none = || Failure::other(format!("container {container} does not run"));
        self.tasks.iter_mut().find(running).ok_or_else(none)
    }

    fn serve(&mut self, key: u32, request: Request, descriptors: Vec<OwnedFd>) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::other(error.to_string());
        match request {
            Request::Watch => {
                let running = self.tasks.iter().filter_map(|task| {
                    Some(Answer::Running {
                        container: task.start.container.clone(),
                        pid: task.pid?,
                        started_at: task.started_at,
                    })
                });
                let mut answers = vec![Answer::Pod { version: VERSION }];
                answers.extend(running);
                answers.push(Answer::Listed);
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
                let state = self.task(&container)?.start.state.clone();
                let mut descriptors = descriptors.into_iter();
                let streams = Streams {
                    input: descriptors.next(),
                    output: descriptors.next(),
                    errors: descriptors.next(),
                };
                let job = Job::Exec {
                    container,
                    state,
                    dir,
                    terminal,
                };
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
        self.answer(key, &Answer::Done, &[]);
        Ok(())
    }

    fn start(&mut self, key: u32, start: Start) -> Result<(), Failure> {
        if self.ending.is_some() {
            return Err(Failure::other("the pod ends"));
        }
        if let Ok(task) = self.task(&start.container) {
            let (pid, started_at) = (task.pid, task.started_at);
            let Some(pid) = pid else {
                return Err(Failure::other("the container is being started already"));
            };
            let container = start.container;
            self.answer(
                key,
                &Answer::Running {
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
            .map_err(|error| Failure::other(format!("opening the log and the streams of the container: {error}")))?;
        self.fork(key, Some(container), Job::Start(start), streams)?;
        self.tasks.push(task);
        Ok(())
    }

    /// Has a child do a job.
    fn fork(&mut self, peer: u32, container: Option<String>, job: Job, streams: Streams) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::other(format!("starting a process to make the container: {error}"));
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

    /// Takes the result of a worker, if it is there.
    fn settle(&mut self, at: usize) {
        let mut descriptors = Vec::new();
        let received = os::receive(self.workers[at].result.as_fd(), &mut self.buffer, &mut descriptors);
        let early = || Answer::Failed(Failure::other("the process that makes containers was killed"));
        let answer = match received {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Ok(length) => serde_json::from_slice(&self.buffer[..length]).unwrap_or_else(|_| early()),
            Err(_) => early(),
        };
        let worker = self.workers.swap_remove(at);
        let terminal = descriptors.pop();
        let Some(container) = worker.container else {
            if let (Answer::Running { pid, .. }, Some(peer)) =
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
            (Answer::Running { pid, started_at, .. }, Some(task)) => {
                match self.tasks[task].runs(pid, started_at, terminal) {
                    Ok(()) => Answer::Running {
                        container,
                        pid,
                        started_at,
                    },
                    Err(error) => {
                        let _ = os::kill(pid, libc::SIGKILL, false);
                        Answer::Failed(Failure::other(format!(
                            "opening the terminal of the container: {error}"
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

    fn heed_signals(&mut self) {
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

    /// A child has ended.
    fn ended(&mut self, pid: i32, code: i32) {
        let knows = |pod: &Pod| {
            pod.tasks.iter().any(|task| task.pid == Some(pid)) || pod.peers.iter().any(|peer| peer.process == Some(pid))
        };
        if !knows(self) {
            // What a worker has started becomes a child of this process when the worker ends. By then its result is
            // there, though maybe not read.
            (0..self.workers.len()).rev().for_each(|at| self.settle(at));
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
            return self.answer(key, &Answer::Exited { container, exit }, &[]);
        }
        let Some(task) = self.tasks.iter_mut().find(|task| task.pid == Some(pid)) else {
            return;
        };
        if let Some(group) = task.start.leftovers.clone() {
            // That may take a while, and others have output too.
            if let Ok(os::Forked::Child) = os::fork() {
                let killed = cgroup::kill_all(&group);
                os::exit(i32::from(killed.is_err()));
            }
        }
        let exit = task.end(code, &mut self.buffer);
        let container = task.start.container.clone();
        let answer = Answer::Exited { container, exit };
        let watching: Vec<u32> = self
            .peers
            .iter()
            .filter(|peer| peer.watching)
            .map(|peer| peer.key)
            .collect();
        watching.into_iter().for_each(|peer| self.answer(peer, &answer, &[]));
    }

    /// Forgets containers that have ended and have nothing more to say, and tells those who have no streams any more.
    fn let_go(&mut self) {
        self.tasks.retain(|task| !(task.ended && task.silent()));
        let listens = |peer: &Peer| self.tasks.iter().any(|task| task.has_client(peer.key));
        let attached = self.peers.iter().filter(|peer| peer.attached.is_some());
        let left: Vec<u32> = attached.filter(|peer| !listens(peer)).map(|peer| peer.key).collect();
        for key in left {
            self.peers
                .iter_mut()
                .filter(|peer| peer.key == key)
                .for_each(|peer| peer.attached = None);
            self.answer(key, &Answer::Done, &[]);
        }
    }
}
