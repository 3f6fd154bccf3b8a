//! Faults of a running machine's disk or network, and the checks that they took effect.

use std::fmt;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use engenho_harness::{NetNamespace, NetnsTestbed};
use serde_json::Value;

use super::device::DeviceFault;
use super::{Disk, Machine, run};

/// Duration of a cache flush on a slow disk.
const SLOW_FLUSH_MS: u64 = 100;
/// The time for which a flapping link is down, and then up.
const FLAPS: [(&str, Duration); 2] = [("down", Duration::from_secs(2)), ("up", Duration::from_secs(3))];
/// A write that takes this long counts as hung.
const HUNG: Duration = Duration::from_secs(3);

/// A fault of one machine's disk or network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Impairment {
    /// The file system is frozen
    FrozenDisk,
    /// The device finishes no request
    HungDisk,
    /// The device hangs at its next cache flush
    HungFsync,
    /// The device fails every request
    IoErrors,
    /// The file system becomes read-only after an error
    ReadOnlyDisk,
    /// The file system is shut down
    ShutDownDisk,
    /// A file takes all free space
    FullDisk,
    /// Each cache flush takes 100 ms
    SlowDisk,
    /// The switch drops the UDP ports of VXLAN and WireGuard
    BlockedOverlay,
    /// The switch drops the UDP port of the mesh
    BlockedMesh,
    /// The link loses 20% of the packets in each direction
    Loss,
    /// The link is down for 2 s of every 5 s
    Flapping,
    /// The link drops packets of over 1400 bytes
    SizeLimit,
    /// No packet passes between the machine and one other
    PartialPartition,
    /// The machine receives no IP packet from the others
    OneWay,
    /// The link is down
    PulledCable,
}

impl Impairment {
    /// Returns true for a fault of the disk.
    pub(crate) fn is_disk(self) -> bool {
        use Impairment::*;
        self.needs_reboot() || matches!(self, FrozenDisk | HungDisk | HungFsync | FullDisk | SlowDisk)
    }

    /// Returns true if the file system stays broken until it is mounted again.
    pub(crate) fn needs_reboot(self) -> bool {
        matches!(self, Self::IoErrors | Self::ReadOnlyDisk | Self::ShutDownDisk)
    }

    /// Returns the hook and the match of each nftables rule with which the switch drops packets.
    fn rules(self, port: &str, peer: &str, mesh_port: u16) -> Vec<(&'static str, String)> {
        let both_ways = |packets: &str| {
            vec![
                ("prerouting", format!("iifname {port} {packets}")),
                ("postrouting", format!("oifname {port} {packets}")),
            ]
        };
        match self {
            Self::BlockedOverlay => both_ways("udp dport { 8472, 8473 }"),
            Self::BlockedMesh => both_ways(&format!("udp dport {mesh_port}")),
            Self::Loss => both_ways("numgen random mod 100 < 20"),
            Self::SizeLimit => both_ways("meta length > 1400"),
            Self::OneWay => vec![("forward", format!("oifname {port} meta protocol != arp"))],
            Self::PartialPartition => vec![
                ("forward", format!("iifname {port} oifname {peer}")),
                ("forward", format!("iifname {peer} oifname {port}")),
            ],
            _ => Vec::new(),
        }
    }

    /// Starts the fault on a machine that is on the bridge. `peer` is the other end of a partial partition.
    pub(crate) fn inject(self, testbed: &NetnsTestbed, machine: &Machine, peer: &str) -> anyhow::Result<Impaired> {
        let (disk, port, switch) = (&machine.disk, machine.name(), testbed.outside());
        let rules = self.rules(port, peer, machine.member.addresses.mesh.port());
        let mut impaired = Impaired {
            impairment: self,
            disk: disk.clone(),
            switch: switch.clone(),
            port: port.to_owned(),
            flapper: None,
            is_over: false,
        };
        match self {
            Self::FrozenDisk => disk.freeze(true)?,
            Self::HungDisk => disk.set_fault(Some(DeviceFault::Hang))?,
            Self::HungFsync => disk.set_fault(Some(DeviceFault::HangFlush))?,
            Self::IoErrors => disk.set_fault(Some(DeviceFault::Fail))?,
            Self::SlowDisk => disk.set_fault(Some(DeviceFault::SlowFlush(SLOW_FLUSH_MS)))?,
            Self::ReadOnlyDisk => disk.report_error()?,
            Self::ShutDownDisk => disk.lose_power()?,
            Self::FullDisk => disk.fill()?,
            Self::PulledCable => set_link(switch, port, "down")?,
            Self::Flapping => {
                let (switch, port, (stop, stopped)) = (switch.clone(), port.to_owned(), mpsc::channel());
                let flap = move || {
                    for (state, time) in FLAPS.into_iter().cycle() {
                        let is_set = set_link(&switch, &port, state).is_ok();
                        if !is_set || stopped.recv_timeout(time) != Err(RecvTimeoutError::Timeout) {
                            break;
                        }
                    }
                };
                impaired.flapper = Some((stop, std::thread::spawn(flap)));
            }
            _ => {
                if matches!(self, Self::Loss | Self::SizeLimit) {
                    // Without segmentation offload, the switch sees the packets that a wire would carry.
                    let senders = testbed.hosts().iter().map(|host| (&host.netns, "eth0"));
                    for (netns, device) in senders.chain([(switch, "bridge")]) {
                        set_link(netns, device, "gso_max_segs 1")?;
                    }
                }
                let mut script = format!("table bridge {port} {{ counter dropped {{}};");
                for (index, (hook, packets)) in rules.iter().enumerate() {
                    let rule = format!("{packets} counter name dropped drop");
                    script += &format!("chain c{index} {{ type filter hook {hook} priority 0; {rule}; }};");
                }
                run(switch.command("nft").arg(script + "}"))?;
            }
        }
        Ok(impaired)
    }
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

fn set_link(netns: &NetNamespace, device: &str, setting: &str) -> anyhow::Result<()> {
    let mut command = netns.command("ip");
    run(command.args(["link", "set", "dev", device]).args(setting.split(' '))).map(drop)
}

/// An ongoing fault. Dropping it ends the fault.
pub(crate) struct Impaired {
    impairment: Impairment,
    disk: Disk,
    switch: NetNamespace,
    /// The machine's port of the switch.
    port: String,
    flapper: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
    is_over: bool,
}

impl Impaired {
    /// Fails unless the fault is in effect. It writes to a faulty disk, which may reveal the fault to the member.
    pub(crate) async fn verify(&self) -> anyhow::Result<()> {
        use Impairment::*;
        let json = |command: &mut Command| anyhow::Ok(serde_json::from_str::<Value>(&run(command)?)?);
        let (is_in_effect, seen) = if self.impairment.is_disk() {
            let (mut write, started) = (tokio::process::Command::new("dd"), Instant::now());
            let file = format!("of={}/probe", self.disk.root.display());
            // Evictions may have freed some space on a full disk.
            let size = if self.impairment == FullDisk { "bs=64M" } else { "bs=4k" };
            write.args(["if=/dev/zero", &file, size, "count=1", "conv=fsync"]);
            let output = tokio::time::timeout(HUNG, write.env("LC_ALL", "C").output()).await;
            let output = output.ok().transpose()?;
            let said = output.as_ref().map(|output| String::from_utf8_lossy(&output.stderr));
            let says = |text| said.as_ref().is_some_and(|said| said.contains(text));
            let is_in_effect = match self.impairment {
                IoErrors | ShutDownDisk | ReadOnlyDisk => says("Input/output error") || says("Read-only file system"),
                FullDisk => says("No space left"),
                SlowDisk => says("1+0 records out") && started.elapsed() >= Duration::from_millis(SLOW_FLUSH_MS),
                _ => output.is_none(),
            };
            (is_in_effect, format!("after {:?}, dd said {said:?}", started.elapsed()))
        } else if matches!(self.impairment, Flapping | PulledCable) {
            let show = ["-j", "-s", "-s", "link", "show", "dev", &self.port];
            let link = json(self.switch.command("ip").args(show))?[0].take();
            let changes = link["stats64"]["tx"]["carrier_changes"].as_u64();
            let is_in_effect = match &self.flapper {
                Some((_, thread)) => !thread.is_finished() && changes > Some(4),
                None => link["operstate"] == "DOWN",
            };
            (is_in_effect, link.to_string())
        } else {
            let list = ["-j", "list", "counter", "bridge", &self.port, "dropped"];
            let counter = json(self.switch.command("nft").args(list))?["nftables"][1]["counter"].take();
            (counter["packets"].as_u64() > Some(0), counter.to_string())
        };
        ensure!(is_in_effect, "the fault {} had no effect: {seen}", self.impairment);
        Ok(())
    }

    /// Ends the fault. The machine may still [need a reboot](Impairment::needs_reboot).
    pub(crate) fn end(&mut self) -> anyhow::Result<()> {
        if std::mem::replace(&mut self.is_over, true) {
            return Ok(());
        }
        if let Some((stop, thread)) = self.flapper.take() {
            drop(stop);
            thread.join().ok().context("the thread of a flapping link panicked")?;
        }
        match self.impairment {
            Impairment::FrozenDisk => self.disk.freeze(false),
            Impairment::FullDisk => self.disk.free(),
            Impairment::Flapping | Impairment::PulledCable => set_link(&self.switch, &self.port, "up"),
            other if other.is_disk() => self.disk.set_fault(None),
            _ => run(self.switch.command("nft").args(["delete table bridge", &self.port])).map(drop),
        }
    }
}

impl Drop for Impaired {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("failed to end the fault {}: {error:#}", self.impairment);
        }
    }
}
