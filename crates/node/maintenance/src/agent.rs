//! A member's side of maintenance: it reports its state, and carries out the orders of control members.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::member_name;
use engenho_nft::pause::Pause;
use foundation::task;
use parking_lot::Mutex;
use revoada::calls::{CallError, CallTable, Callers, Deferred, Json};
use revoada::{Member, mesh_call};
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::Maintenance;
use crate::api::{Boot, Stage};
use crate::command::Commands;
use crate::host::{Host, InstalledService};
use crate::record::Record;

const REPORT_DEADLINE: Duration = Duration::from_millis(1500);
const ORDER_DEADLINE: Duration = Duration::from_secs(5);
/// Interval between attempts to ask systemd.
const PROOF_RETRY: Duration = Duration::from_secs(5);
/// Time after which a reboot that has not happened may be ordered again.
const REBOOT_MAX: Duration = Duration::from_secs(10 * 60);
/// Time for the reply to an order to leave, before the process restarts.
const REPLY_GRACE: Duration = Duration::from_millis(300);
/// Longest time for which new connections wait for a virtual IP to leave.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Time after that for the clients to learn of the next holder.
const PAUSE_AFTER_MOVE: Duration = Duration::from_secs(1);
const PAUSE_POLL: Duration = Duration::from_millis(50);

/// A member's state.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    pub boot: Boot,
    pub stage: Stage,
    /// True if the member is healthy by its own account, and so is its kubelet if it has one.
    pub is_ready: bool,
    /// True while the member does not know whether it controls its host.
    pub is_unsure: bool,
    /// True once it has obeyed an order to reboot.
    pub is_rebooting: bool,
}

#[derive(Serialize, Deserialize)]
struct GetReport;

mesh_call!(GetReport as Json => Report as Json<4096>, "maintenance-report", Callers::All);

/// An order to a member. Each can be repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Order {
    /// Let new TCP connections to these virtual IPs wait for their next holder, and close the gateway's idle ones.
    Pause(Vec<IpAddr>),
    /// Run the command of the operation `id`.
    Run { id: u64, command: String },
    /// End this boot.
    Reboot(Boot),
    /// Shut down, in step with these members.
    ShutDown { peers: Vec<MemberId>, timeout_ms: u64 },
    /// Abort the shutdown.
    Resume,
}

// The reply is whether the order is complete, or the reason that it failed.
mesh_call!(Order as Json => Result<bool, String> as Json<4096>, "maintenance-order", Callers::Control);

pub(crate) fn register_calls(table: &mut CallTable, service: &Deferred<Maintenance>) {
    table.add_deferred(service, |service, _, _: GetReport| async move {
        Ok(service.agent.own_report())
    });
    table.add_deferred(service, |service, _, order: Order| async move {
        Ok(service.agent.carry_out(order).await)
    });
}

impl Boot {
    /// Returns whether the machine has rebooted since, or the member has restarted if that is all it can do.
    pub(crate) fn has_ended(&self, now: &Self) -> bool {
        match self.controls_host {
            true => self.kernel != now.kernel,
            false => self.process != now.process,
        }
    }
}

pub(crate) struct Agent {
    pub member: Member,
    pub host: Arc<dyn Host>,
    pub stage: Mutex<Stage>,
    /// Cancelled to abort a shutdown.
    pub resumed: CancellationToken,
    pub commands: Mutex<Commands>,
    pub record: Arc<Record>,
    process: u64,
    /// Only for reports. A reboot and a power-off prove it anew.
    controls_host: OnceLock<bool>,
    rebooting_since: Mutex<Option<Instant>>,
}

impl Agent {
    pub(crate) fn new(member: Member, host: Arc<dyn Host>, record: Arc<Record>, data_dir: &Path) -> Self {
        let mut process = [0; 4];
        member.entropy().fill(&mut process);
        Self {
            member,
            host,
            stage: Mutex::default(),
            resumed: CancellationToken::new(),
            commands: Mutex::new(Commands::new(data_dir)),
            process: u32::from_le_bytes(process).into(),
            record,
            controls_host: OnceLock::new(),
            rebooting_since: Mutex::default(),
        }
    }

    /// Finds out whether this member controls its host. It returns once that is known.
    pub(crate) async fn learn_host(&self) {
        loop {
            if let Ok(service) = InstalledService::prove(&*self.host).await {
                self.controls_host.get_or_init(|| service.is_some());
                return;
            }
            tokio::time::sleep(PROOF_RETRY).await;
        }
    }

    fn is_rebooting(&self) -> bool {
        (self.rebooting_since.lock()).is_some_and(|since| since.elapsed() < REBOOT_MAX)
    }

    pub(crate) async fn report(&self, id: MemberId) -> Result<Report, CallError> {
        match id == self.member.id() {
            true => Ok(self.own_report()),
            false => self.member.request(id, &GetReport, REPORT_DEADLINE).await,
        }
    }

    /// Gives an order to a member. The outer error means that it did not answer.
    pub(crate) async fn order(self: &Arc<Self>, id: MemberId, order: Order) -> Result<Result<bool, String>, CallError> {
        match id == self.member.id() {
            true => Ok(self.carry_out(order).await),
            false => self.member.request(id, &order, ORDER_DEADLINE).await,
        }
    }

    fn own_report(&self) -> Report {
        let me = self.member.id();
        let states = self.member.watch_peer_states().borrow().clone();
        let kubelet = (states.get(&me)).and_then(|own| NodeAnnouncement::of(&own.announcement).agent);
        let members = engenho_upgrade::members::candidates(&self.member);
        let is_healthy = members.iter().any(|it| it.id == me && it.is_healthy);
        let stage = *self.stage.lock();
        Report {
            boot: Boot {
                kernel: foundation::boot::id().unwrap_or_default(),
                process: self.process,
                controls_host: self.controls_host.get() == Some(&true),
            },
            stage,
            is_unsure: self.controls_host.get().is_none(),
            is_rebooting: self.is_rebooting(),
            is_ready: is_healthy && kubelet.is_none_or(|kubelet| kubelet.not_ready.is_none()),
        }
    }

    async fn carry_out(self: &Arc<Self>, order: Order) -> Result<bool, String> {
        let result = match order {
            Order::ShutDown { peers, timeout_ms } => {
                self.begin_shutdown(peers, Duration::from_millis(timeout_ms));
                Ok(true)
            }
            Order::Resume => self.resume(),
            _ if *self.stage.lock() != Stage::Running => Err(anyhow::anyhow!("it is shutting down")),
            // Control members can run privileged pods on the others, but have no such power over a witness.
            Order::Pause(_) | Order::Run { .. } if self.member.class() == Some(Class::Witness) => {
                Err(anyhow::anyhow!("a witness runs no commands, and holds no address"))
            }
            Order::Pause(addresses) => pause(&*self.host, addresses).await,
            Order::Run { id, command } => self.run(id, &command),
            Order::Reboot(boot) => self.reboot(&boot).await,
        };
        result.map_err(|error| format!("{error:#}"))
    }

    fn run(&self, id: u64, command: &str) -> Result<bool> {
        let name = member_name(&self.member, &self.member.id());
        let kernel_boot = foundation::boot::id().unwrap_or_default();
        foundation::file::may_hang(|| self.commands.lock().run(id, command, &name, &kernel_boot))
    }

    async fn reboot(self: &Arc<Self>, boot: &Boot) -> Result<bool> {
        if boot.has_ended(&self.own_report().boot) {
            return Ok(true);
        }
        if self.is_rebooting() {
            return Ok(false);
        }
        self.commands.lock().require_idle()?;
        if boot.controls_host {
            let Ok(service) = InstalledService::prove(&*self.host).await else {
                return Ok(false);
            };
            tracing::info!("rebooting the host");
            service
                .context("it is no longer the installed service")?
                .reboot()
                .await?;
        } else {
            tracing::info!("restarting only this member, because it is not its host's installed service");
            self.restart();
        }
        *self.rebooting_since.lock() = Some(Instant::now());
        Ok(false)
    }

    pub(crate) fn restart(&self) {
        let host = Arc::clone(&self.host);
        let restarting = async move {
            tokio::time::sleep(REPLY_GRACE).await;
            host.restart();
        };
        task::isolated("maintenance restart", restarting).spawn();
    }
}

async fn pause(host: &dyn Host, addresses: Vec<IpAddr>) -> Result<bool> {
    let pause = Pause::begin(&addresses)?;
    host.close_connections(addresses.clone()).await;
    let lasting = async move {
        let moved = async {
            while addresses.iter().any(|address| UdpSocket::bind((*address, 0)).is_ok()) {
                tokio::time::sleep(PAUSE_POLL).await;
            }
        };
        if tokio::time::timeout(PAUSE_MAX, moved).await.is_ok() {
            tokio::time::sleep(PAUSE_AFTER_MOVE).await;
        }
        drop(pause);
    };
    task::isolated("connection pause", lasting).spawn();
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_of_an_installed_service_is_no_reboot() {
        let boot = |kernel: &str, process, controls_host| Boot {
            kernel: kernel.to_owned(),
            process,
            controls_host,
        };
        assert!(!boot("a", 1, true).has_ended(&boot("a", 2, false)));
        assert!(boot("a", 1, true).has_ended(&boot("b", 2, true)));
        assert!(!boot("a", 1, false).has_ended(&boot("a", 1, true)));
        assert!(boot("a", 1, false).has_ended(&boot("a", 2, false)));
    }
}
