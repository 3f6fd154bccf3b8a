//! Client of the control socket, which also starts and replaces the helper.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_replication::Record;
use foundation::helper::{self, ControlSocket, Process, Watchdog};
use foundation::{Wait, file};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::control::{
    CONFIG_FILE, Config, Device, Error, Info, PROCESSES, PROTOCOL, Refusal, Refused, Request, Response, SOCKET,
    STOP_STEP_MAX, Status, VolumeOptions, WATCH_MAX,
};

/// Time allowed for a request that may wait for a disk or a peer.
const CALL_MAX: Duration = Duration::from_secs(60);
/// Time allowed for a request that the helper answers from memory.
const ANSWER_MAX: Duration = Duration::from_secs(5);
const STOP_ATTEMPTS_MAX: usize = 3;

/// Controls the data path of one node. Every call is idempotent.
#[derive(Clone, Debug)]
pub struct Client {
    run_dir: PathBuf,
    socket: ControlSocket,
    program: PathBuf,
    starting: Arc<tokio::sync::Mutex<()>>,
}

impl Client {
    /// Creates a client for the helper whose sockets are in `run_dir`. Starts nothing.
    pub fn new(run_dir: &Path) -> Self {
        Self {
            run_dir: run_dir.to_owned(),
            socket: ControlSocket::new(run_dir, SOCKET),
            // The helper opens this path too, so it cannot be `/proc/self`.
            program: format!("/proc/{}/exe", std::process::id()).into(),
            starting: Arc::default(),
        }
    }

    /// Runs the helper from `program` instead of the running executable.
    #[must_use]
    pub fn with_program(mut self, program: &Path) -> Self {
        self.program = program.to_owned();
        self
    }

    /// Starts the helper or takes it over. Replaces one that is hung, or has another binary or configuration: the I/O
    /// of open devices waits meanwhile.
    pub async fn ensure_running(&self, config: &Config) -> Result<Info, Error> {
        let _starting = self.starting.lock().await;
        let config = Config {
            store: std::path::absolute(&config.store)?,
            state: std::path::absolute(&config.state)?,
            ..config.clone()
        };
        let binary = self.program.metadata().map(|file| (file.dev(), file.ino()))?;
        let running = match self.info().await {
            Ok(info) if (info.binary, &info.config) == (binary, &config) => return Ok(info),
            Ok(_) => Ok(true),
            Err(Error::Io(error)) if helper::is_absent(&error) => Ok(false),
            Err(error) => Err(error),
        };
        self.socket.create_directory()?;
        file::replace_volatile(&self.run_dir.join(CONFIG_FILE), encode(&config)?, 0o600)?;
        // A process that fails to start gets the new configuration too.
        if running? {
            self.call::<()>(Request::Restart {
                program: self.program.clone(),
            })
            .await?;
        } else {
            let mut command = PROCESSES.keeper.command_of(&self.program);
            command.arg(std::path::absolute(&self.run_dir)?);
            PROCESSES.keeper.spawn(command, self.socket.bind()?)?;
        }
        // The keeper falls back to the earlier binary if this one fails to start.
        match self.info().await? {
            info if info.protocol == PROTOCOL => Ok(info),
            info => Err(Error::Refused {
                reason: Refusal::Failed,
                message: format!(
                    "failed to replace the volume data path of control protocol {}; drain and reboot this node",
                    info.protocol
                ),
            }),
        }
    }

    /// Asks again if the process was hung or exited meanwhile, because its keeper then starts another.
    async fn info(&self) -> Result<Info, Error> {
        for _ in 0..2 {
            match self.call_within(Request::Info, ANSWER_MAX).await {
                Err(error) if error.is_unanswered() => _ = self.watchdog().kill_if_hung().await?,
                Err(_) => {}
                answer => return answer,
            }
        }
        self.call(Request::Info).await
    }

    /// Stores the volume's record on disk, and applies it. Peers, growth, snapshots, seeding, scrubs and deletion all
    /// follow from the record.
    pub async fn assign(&self, volume: &str, record: &Record) -> Result<(), Error> {
        self.call(Request::Assign {
            volume: volume.into(),
            record: record.clone(),
        })
        .await
    }

    /// Stores and applies the options of a volume that has a record. They last until it is forgotten.
    pub async fn configure(&self, volume: &str, options: VolumeOptions) -> Result<(), Error> {
        self.call(Request::Configure {
            volume: volume.into(),
            options,
        })
        .await
    }

    /// Stops serving the volume, and keeps its data.
    /// An open device fails, and the request is refused until that is closed.
    pub async fn forget(&self, volume: &str) -> Result<(), Error> {
        self.call(Request::Forget { volume: volume.into() }).await
    }

    /// Returns the status once its revision differs from `seen`, or after 10 seconds. 0 returns at once.
    pub async fn watch(&self, seen: u64) -> Result<Status, Error> {
        self.call_within(Request::Watch { seen }, WATCH_MAX + ANSWER_MAX).await
    }

    /// Returns the volume's block device, or creates it. Refused until this node is the attached primary.
    pub async fn open_device(&self, volume: &str) -> Result<Device, Error> {
        self.call(Request::OpenDevice { volume: volume.into() }).await
    }

    /// Makes the volume's block device fail all I/O for good.
    pub async fn fail_device(&self, volume: &str) -> Result<(), Error> {
        self.call(Request::FailDevice { volume: volume.into() }).await
    }

    /// Extends the lease of the volume's pods, after the quorum has committed a renewal that was sent at the
    /// [time](crate::lease_time_ms) `asked_ms`.
    pub async fn renew_lease(&self, volume: &str, asked_ms: u64) -> Result<(), Error> {
        let volume = volume.into();
        self.call_within(Request::RenewLease { volume, asked_ms }, ANSWER_MAX)
            .await
    }

    /// Flushes and removes the volume's block device. Refused while it is mounted, unless it has failed.
    pub async fn close_device(&self, volume: &str) -> Result<(), Error> {
        self.call(Request::CloseDevice { volume: volume.into() }).await
    }

    /// Starts a temporary snapshot of the local replica, which must be in sync. Returns once its content is fixed.
    pub async fn take_export(&self, volume: &str, id: &str) -> Result<(), Error> {
        self.call(Request::TakeExport {
            volume: volume.into(),
            id: id.into(),
            may_be_device: false,
        })
        .await
    }

    /// [`Self::take_export`] for a reader that mounts the volume's file system, if it has one. The export is then a
    /// block device, which is ready at once and takes space only for the blocks that change.
    pub async fn take_view(&self, volume: &str, id: &str) -> Result<(), Error> {
        self.call(Request::TakeExport {
            volume: volume.into(),
            id: id.into(),
            may_be_device: true,
        })
        .await
    }

    /// Returns the raw image of a temporary snapshot, or `None` while it is being copied. The caller may write to it.
    ///
    /// If a view was given up, its reads fail, and another call returns the cause.
    pub async fn export(&self, volume: &str, id: &str) -> Result<Option<PathBuf>, Error> {
        self.call(Request::Export {
            volume: volume.into(),
            id: id.into(),
        })
        .await
    }

    /// Deletes a temporary snapshot.
    pub async fn drop_export(&self, volume: &str, id: &str) -> Result<(), Error> {
        self.call(Request::DropExport {
            volume: volume.into(),
            id: id.into(),
        })
        .await
    }

    /// Gives up snapshots until they have freed `bytes` for the host. Returns false, and gives up none, if all of them
    /// together take less.
    pub async fn reclaim(&self, bytes: u64) -> Result<bool, Error> {
        self.call(Request::Reclaim { bytes }).await
    }

    /// Stops the helper if it has no volume. Returns whether it is gone.
    pub async fn stop_if_unused(&self) -> Result<bool, Error> {
        match self.call(Request::StopIfUnused).await {
            Err(error) if error.is_absent() => Ok(true),
            stopped => stopped,
        }
    }

    /// Closes all devices, syncs the replicas and stops the helper. A mounted or stalled device fails.
    /// The assignments stay on disk.
    pub async fn stop(&self) -> Result<(), Error> {
        // After a crash, the keeper starts another process, which must be told again.
        for _ in 0..STOP_ATTEMPTS_MAX {
            match self.call_within::<()>(Request::Stop, 3 * STOP_STEP_MAX).await {
                Err(Error::Io(error)) if helper::is_absent(&error) => return Ok(()),
                Err(error) if error.is_unanswered() => break,
                _ => {}
            }
        }
        // No data path can start or finish. To the devices, the end of both processes is like a power cut.
        let is_gone = || {
            let found = [PROCESSES.server, PROCESSES.keeper].map(|helper| Process::find(helper, &self.socket));
            found.iter().flatten().for_each(|process| drop(process.kill()));
            self.socket
                .connect(ANSWER_MAX)
                .is_err_and(|error| helper::is_absent(&error))
        };
        let wait = Wait::new("the exit of the volume keeper", CALL_MAX);
        Ok(wait.until_true(is_gone).await.map_err(io::Error::other)?)
    }

    fn watchdog(&self) -> Watchdog {
        Watchdog::new(PROCESSES.server, &self.socket)
    }

    async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, Error> {
        self.call_within(request, CALL_MAX).await
    }

    async fn call_within<T: DeserializeOwned>(&self, request: Request, timeout: Duration) -> Result<T, Error> {
        let response = self.socket.call(&encode(&request)?, timeout).await?;
        if response.is_empty() {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the process has exited").into());
        }
        let response: Response<T> = serde_json::from_slice(&response).map_err(io::Error::from)?;
        response.map_err(|Refused { reason, message }| Error::Refused { reason, message })
    }
}

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}
