//! The helper's entry points, its two listeners, and its exit.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_blockdev::Keeper;
use engenho_peer_link::{Link, Listener, PublicKey};
use foundation::helper::{self, ControlSocket};
use foundation::task::Thread;
use foundation::{Wait, file};
use parking_lot::Mutex;
use serde::Serialize;

use crate::control::{
    CONFIG_FILE, Info, PROCESSES, PROTOCOL, Refusal, Request, Response, SOCKET, STOP_STEP_MAX, Status, WATCH_MAX,
    failed_to,
};
use crate::host::{Host, about, until_tick};
use crate::registry::Registry;
use crate::{hello, leases};

const REQUEST_BYTES_MAX: u64 = 4 << 20;
const REQUESTS_MAX: usize = 512;
/// Time allowed to a client for each read and write.
const CLIENT_MAX: Duration = Duration::from_secs(30);
/// The time without volumes and requests after which the helper exits.
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// The time for which a restart waits for work that only makes the next process quicker.
const TIDYING_MAX: Duration = Duration::from_secs(2);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(2);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs [`KEEPER_COMMAND`](crate::KEEPER_COMMAND). The keeper passes its arguments on to the data path.
pub fn keeper_main(_arguments: &[OsString]) -> ExitCode {
    PROCESSES.keeper.main(
        || PROCESSES.keep(),
        |error| format!("the volume keeper failed: {error}"),
    )
}

/// Runs [`COMMAND`](crate::COMMAND). The first argument is the directory of the control socket.
pub fn main(arguments: &[OsString]) -> ExitCode {
    PROCESSES.server.main(
        || run(arguments),
        |error| format!("the volume data path failed: {error}"),
    )
}

struct Server {
    host: Arc<Host>,
    registry: Arc<Registry>,
    keeper: Keeper,
    socket: ControlSocket,
    /// A taken port is not fatal, because local volumes do not need it.
    peers: Mutex<Result<Listener, engenho_peer_link::Error>>,
    asked_at: Mutex<Instant>,
    /// Makes a repeated stop wait for the first.
    stopping: Mutex<()>,
}

fn run(arguments: &[OsString]) -> io::Result<()> {
    let keeper = PROCESSES.serve()?;
    let run_dir = Path::new(
        arguments
            .first()
            .ok_or_else(|| io::Error::other("no directory was given"))?,
    );
    let listener = UnixListener::from(helper::stdin()?);
    serve(keeper, run_dir, &listener).inspect_err(|error| drop(explain(&listener, error)))
}

/// Tells the waiting clients why this process failed to start. While the keeper holds devices, nothing else does.
fn explain(listener: &UnixListener, error: &io::Error) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let waiting: Vec<_> = listener.incoming().map_while(Result::ok).take(REQUESTS_MAX).collect();
    for stream in waiting.iter().filter(|stream| read_request(stream).is_ok()) {
        respond::<()>(stream, Err(failed_to("start the volume data path")(error)));
    }
    Ok(())
}

/// Returns only if it fails to start.
fn serve(keeper: Keeper, run_dir: &Path, listener: &UnixListener) -> io::Result<()> {
    listener.set_nonblocking(false)?;
    let socket = ControlSocket::new(run_dir, SOCKET);
    socket.record(std::process::id());
    let config = run_dir.join(CONFIG_FILE);
    let config = serde_json::from_slice(&fs::read(&config).map_err(about(&config))?)?;
    let host = Arc::new(Host::new(config, keeper.clone(), run_dir)?);
    let _only_process = lock(&host.config.state).map_err(about(&host.config.state))?;
    foundation::tick::align();
    let timed = host.clone();
    Thread::critical("volume timer").spawn(move || timed.timer.run())?;
    let registry = Arc::new(Registry::resume(host.clone())?);
    host.registry.get_or_init(|| Arc::downgrade(&registry));
    let server = Arc::new(Server {
        peers: Mutex::new(listen(&host, &registry)),
        asked_at: Mutex::new(Instant::now()),
        stopping: Mutex::default(),
        host,
        registry,
        keeper,
        socket,
    });
    let enforcer = server.clone();
    Thread::critical("volume leases").spawn(move || leases::enforce(&enforcer.host, &enforcer.registry))?;
    let upkeep = server.clone();
    Thread::critical("volume upkeep").spawn(move || upkeep.keep_up())?;
    loop {
        match listener.accept() {
            Ok((stream, _)) if Arc::strong_count(&server) < REQUESTS_MAX => {
                let server = server.clone();
                // A request drives the state machines, which must not go on after a panic.
                let _ = Thread::critical("volume control").spawn(move || server.serve(&stream));
            }
            Ok((stream, _)) => respond::<()>(&stream, Err(Refusal::Busy.because("too many requests are waiting"))),
            Err(_) => std::thread::sleep(ACCEPT_RETRY_INTERVAL),
        }
    }
}

fn lock(state: &Path) -> io::Result<File> {
    let directory = File::open(state)?;
    let wait = Wait::new("the exit of another data path", STOP_STEP_MAX);
    wait.block_until(|| directory.try_lock()).map_err(io::Error::other)?;
    Ok(directory)
}

fn listen(host: &Host, registry: &Arc<Registry>) -> Result<Listener, engenho_peer_link::Error> {
    let bind = |address| {
        let (known, served) = (registry.clone(), registry.clone());
        let is_known = move |key: &PublicKey| {
            let volumes = known.all();
            volumes
                .iter()
                .any(|volume| volume.admits(key) || volume.admits_repair(key))
        };
        let serve = move |mut link: Link| {
            let requested = hello::requested(&mut link).unwrap_or_default();
            if requested == leases::HELLO {
                return leases::serve(link, &served);
            }
            let repaired = requested.strip_suffix(hello::REPAIR_SUFFIX);
            match served.get(repaired.unwrap_or(&requested)) {
                Ok(volume) if repaired.is_some() => volume.serve_repair(link),
                Ok(volume) => volume.serve_link(link),
                Err(_) => hello::refuse(link),
            }
        };
        Listener::bind(address, &host.identity, &host.links, is_known, serve)
    };
    let address = host.config.listen;
    if address.port() != 0 {
        return bind(address);
    }
    let path = host.config.state.join("port");
    let last = fs::read_to_string(&path).ok().and_then(|port| port.parse().ok());
    let listener = bind(SocketAddr::new(address.ip(), last.unwrap_or(0))).or_else(|_| bind(address))?;
    let _ = file::replace_volatile(&path, listener.local_addr().port().to_string(), 0o600);
    Ok(listener)
}

fn read_request(stream: &UnixStream) -> io::Result<Vec<u8>> {
    stream.set_read_timeout(Some(CLIENT_MAX))?;
    stream.set_write_timeout(Some(CLIENT_MAX))?;
    let mut request = Vec::new();
    stream.take(REQUEST_BYTES_MAX).read_to_end(&mut request)?;
    Ok(request)
}

fn respond<T: Serialize>(mut stream: &UnixStream, response: Response<T>) {
    if let Ok(response) = serde_json::to_vec(&response) {
        let _ = stream.write_all(&response);
    }
}

impl Server {
    fn keep_up(&self) {
        loop {
            std::thread::sleep(until_tick(UPKEEP_INTERVAL));
            if self.peers.lock().is_err()
                && let Ok(listener) = listen(&self.host, &self.registry)
            {
                *self.peers.lock() = Ok(listener);
                self.host.revision.advance();
            }
            for volume in self.registry.all() {
                if self.host.store.is_disturbed(&volume.name) {
                    // After a failure, it is still disturbed.
                    let _ = volume.keep_running();
                }
            }
            if self.asked_at.lock().elapsed() >= UNUSED_MAX {
                self.registry.if_unused(|| self.exit());
            }
        }
    }

    fn serve(&self, stream: &UnixStream) -> io::Result<()> {
        let request = read_request(stream)?;
        // An empty request is the watchdog's probe.
        if !request.is_empty() {
            *self.asked_at.lock() = Instant::now();
            let request = serde_json::from_slice(&request).map_err(|error| {
                Refusal::Invalid.because(format!("invalid request for control protocol {PROTOCOL}: {error}"))
            });
            if let Err(refused) = request.and_then(|request| self.answer(request, stream)) {
                respond::<()>(stream, Err(refused));
            }
        }
        Ok(())
    }

    fn answer(&self, request: Request, stream: &UnixStream) -> Response<()> {
        let registry = &self.registry;
        match request {
            Request::Info => respond(stream, Ok(self.info())),
            Request::Watch { seen } => respond(stream, Ok(self.watch(seen))),
            Request::Assign { volume, record } => respond(stream, registry.assign(&volume, record)),
            Request::Configure { volume, options } => respond(stream, registry.get(&volume)?.configure(options)),
            Request::Forget { volume } => respond(stream, registry.forget(&volume)),
            Request::OpenDevice { volume } => respond(stream, registry.get(&volume)?.open_device()),
            Request::FailDevice { volume } => {
                respond(stream, registry.get(&volume).map(|volume| volume.cut_off_device()))
            }
            Request::RenewLease { volume, asked_ms } => {
                respond(stream, registry.get(&volume).map(|volume| volume.renew_lease(asked_ms)));
            }
            Request::CloseDevice { volume } => {
                respond(
                    stream,
                    registry.get(&volume).map_or(Ok(()), |volume| volume.close_device()),
                );
            }
            Request::TakeExport {
                volume,
                id,
                may_be_device,
            } => respond(stream, registry.get(&volume)?.take_export(&id, may_be_device)),
            Request::Export { volume, id } => respond(stream, registry.get(&volume)?.export(&id)),
            Request::DropExport { volume, id } => {
                respond(
                    stream,
                    registry.get(&volume).map_or(Ok(()), |volume| volume.drop_export(&id)),
                );
            }
            Request::Reclaim { bytes } => {
                let reclaimed = self.host.store.reclaim(bytes);
                respond(stream, reclaimed.map_err(failed_to("give up snapshots")));
            }
            Request::Restart { program } => {
                self.keeper
                    .restart_from(&program)
                    .map_err(failed_to("replace the volume data path"))?;
                registry.for_each_within(TIDYING_MAX, |volume| volume.clear_spare_marks());
                respond(stream, Ok(()));
                std::process::exit(0);
            }
            Request::StopIfUnused => {
                registry.if_unused(|| self.exit());
                respond(stream, Ok(false));
            }
            Request::Stop => {
                let _only_stop = self.stopping.lock();
                registry.for_each_within(STOP_STEP_MAX, |volume| {
                    volume.announce_stop();
                    let _ = volume.close_device();
                });
                registry.for_each_within(STOP_STEP_MAX, |volume| volume.shut_down());
                self.exit();
            }
        }
        Ok(())
    }

    fn info(&self) -> Info {
        let config = self.host.config.clone();
        Info {
            protocol: PROTOCOL,
            pid: std::process::id(),
            binary: helper::binary(),
            key: self.host.identity.public_key().to_string(),
            port: self
                .peers
                .lock()
                .as_ref()
                .map_or(config.listen, Listener::local_addr)
                .port(),
            config,
        }
    }

    fn watch(&self, seen: u64) -> Status {
        let revision = self.host.revision.after(seen, WATCH_MAX);
        let unreachable = self.peers.lock().as_ref().err().map(ToString::to_string);
        let volumes = self.registry.all().into_iter().map(|volume| {
            let mut status = volume.status();
            status.problem = status.problem.or_else(|| unreachable.clone());
            (volume.name.clone(), status)
        });
        Status {
            thread_failure: self.host.thread_failure(),
            revision,
            volumes: volumes.collect(),
        }
    }

    /// Exits. The keeper does too, unless a device is left.
    fn exit(&self) -> ! {
        if self.host.frontend.devices().is_empty() {
            let _ = self.socket.remove();
        }
        std::process::exit(0)
    }
}
