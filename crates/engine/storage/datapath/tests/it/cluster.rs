//! Nodes in a private mount and network namespace, and a control plane that runs only while a test waits.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use engenho_datapath::{Client, Config, Info, VolumeStatus};
use engenho_replica_store::Store;
use engenho_replication::{NodeFacts, Peer, Record, Report, Wish, plan};
use foundation::Wait;
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_datapath-test-helper");
pub(crate) const HANG: Duration = Duration::from_secs(120);

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

/// Runs a command line with further arguments, which must succeed.
pub(crate) fn run(line: &str, paths: &[&Path]) {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap())
        .args(words)
        .args(paths)
        .output()
        .unwrap();
    assert!(output.status.success(), "{line} {paths:?}: {output:?}");
}

/// Returns a field of a process's status, or `None` if the process is gone.
pub(crate) fn process_status(pid: u32, field: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(
        status
            .lines()
            .find_map(|line| line.strip_prefix(field))?
            .trim()
            .to_owned(),
    )
}

pub(crate) fn await_exit(pid: u32) {
    let is = |field, start| process_status(pid, field).is_none_or(|value| value.split(' ').next() == Some(start));
    Wait::new("an exit", HANG)
        .block_until_true(|| is("State:", "Z") && is("Threads:", "1"))
        .unwrap();
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid as i32), signal).unwrap();
}

pub(crate) struct Node {
    pub client: Client,
    pub config: Config,
    pub run_dir: PathBuf,
    frozen: Option<u32>,
}

impl Node {
    pub(crate) fn info(&self) -> Info {
        block_on(self.client.ensure_running(&self.config)).unwrap()
    }

    /// Returns the names of the data path's threads.
    pub(crate) fn threads(&self) -> Vec<String> {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.info().pid))
            .unwrap()
            .flatten();
        let names = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
        names.map(|name| name.trim().to_owned()).collect()
    }

    /// Returns the pids of the keeper and the data path.
    pub(crate) fn pids(&self) -> [u32; 2] {
        let server = self.info().pid;
        [process_status(server, "PPid:").unwrap().parse().unwrap(), server]
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Volume {
    pub wish: Wish,
    pub record: Record,
    pub reports: BTreeMap<String, Report>,
}

pub(crate) struct Cluster {
    pub nodes: BTreeMap<&'static str, Node>,
    pub volumes: BTreeMap<&'static str, Volume>,
    pub facts: engenho_replication::Cluster,
    pub dir: tempfile::TempDir,
    mounts: Vec<PathBuf>,
    devices: Vec<PathBuf>,
    started: Instant,
}

impl Cluster {
    /// Moves this thread into new namespaces, and starts the nodes. Returns `None` if the host cannot.
    pub(crate) fn new(names: &[&'static str]) -> Option<Self> {
        if unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).is_err() {
            println!("skipped: needs root");
            return None;
        }
        if let Some(lack) = engenho_blockdev::probe().into_iter().find(|lack| lack.is_fatal) {
            println!("skipped: {}", lack.problem);
            return None;
        }
        run("mount --make-rprivate /", &[]);
        run("ip link set lo up", &[]);
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            volumes: BTreeMap::new(),
            facts: engenho_replication::Cluster {
                incarnation: "first".into(),
                rebuild_after_ms: 3_600_000,
                ..Default::default()
            },
            dir: tempfile::tempdir().unwrap(),
            mounts: Vec::new(),
            devices: Vec::new(),
            started: Instant::now(),
        };
        names.iter().for_each(|name| cluster.start(name));
        Some(cluster)
    }

    /// Starts a new node, or one that was killed or frozen.
    pub(crate) fn start(&mut self, name: &'static str) {
        let dir = self.dir.path().join(name);
        let node = self.nodes.entry(name).or_insert_with(|| Node {
            client: Client::new(&dir.join("run")).with_program(Path::new(PROGRAM)),
            config: Config {
                node: name.into(),
                store: dir.join("store"),
                state: dir.join("state"),
                listen: ([127, 0, 0, 1], 0).into(),
            },
            run_dir: dir.join("run"),
            frozen: None,
        });
        if let Some(pid) = node.frozen.take() {
            signal(pid, Signal::SIGCONT);
        }
        let info = node.info();
        let peer = Peer {
            key: info.key,
            address: format!("127.0.0.1:{}", info.port),
        };
        let facts = NodeFacts {
            alive: true,
            eligible: true,
            free_bytes: 1 << 40,
            peer,
            ..NodeFacts::default()
        };
        self.facts.nodes.insert(name.into(), facts);
    }

    /// Kills both processes of a node.
    pub(crate) fn kill(&mut self, node: &str) {
        let pids = self.nodes[node].pids();
        for pid in pids {
            signal(pid, Signal::SIGSTOP);
            let stopped = || process_status(pid, "State:").unwrap().starts_with('T');
            Wait::new("a stop", HANG).block_until_true(stopped).unwrap();
        }
        pids.iter().rev().for_each(|pid| signal(*pid, Signal::SIGKILL));
        pids.into_iter().for_each(await_exit);
        self.facts.nodes.get_mut(node).unwrap().alive = false;
    }

    /// Stops a data path, which its peers cannot tell from a partition.
    pub(crate) fn freeze(&mut self, node: &'static str) {
        let pid = self.nodes[node].info().pid;
        signal(pid, Signal::SIGSTOP);
        self.nodes.get_mut(node).unwrap().frozen = Some(pid);
        self.facts.nodes.get_mut(node).unwrap().alive = false;
    }

    pub(crate) fn wish(&mut self, volume: &'static str) -> &mut Wish {
        &mut self.volumes.entry(volume).or_default().wish
    }

    pub(crate) fn record(&self, volume: &str) -> &Record {
        &self.volumes[volume].record
    }

    pub(crate) fn status(&self, volume: &str, node: &str) -> VolumeStatus {
        let status = block_on(self.nodes[node].client.watch(0)).unwrap_or_default();
        status.volumes.get(volume).cloned().unwrap_or_default()
    }

    pub(crate) fn image(&self, volume: &str, node: &str) -> Option<PathBuf> {
        let inventory = Store::new(&self.nodes[node].config.store).inventory().unwrap();
        inventory.into_iter().find(|entry| entry.volume == volume)?.image
    }

    /// Delivers the records, collects the reports, and plans once.
    fn reconcile(&mut self) -> String {
        let mut seen = String::new();
        self.facts.now_ms = 1_000_000 + self.started.elapsed().as_millis() as u64;
        for (name, node) in &self.nodes {
            if !self.facts.nodes.get(*name).is_some_and(|facts| facts.alive) {
                continue;
            }
            let status = block_on(node.client.watch(0)).unwrap_or_default();
            for (id, volume) in &mut self.volumes {
                let status = status.volumes.get(*id);
                let report = status.and_then(|status| status.report.clone());
                let is_held = report
                    .as_ref()
                    .is_some_and(|report| report.revision == volume.record.revision);
                if !is_held && (status.is_some() || volume.record.mentions(name)) {
                    seen += &format!("\n{:?}", block_on(node.client.assign(id, &volume.record)));
                }
                volume.reports.extend(report.map(|report| (name.to_string(), report)));
                seen += &format!("\n{id} on {name}: {status:?}");
            }
        }
        for (id, volume) in &mut self.volumes {
            let plan = plan(&volume.record, &volume.reports, &volume.wish, &self.facts);
            seen += &format!("\n{id}: {plan:?}");
            volume.record = plan.record;
        }
        seen
    }

    /// Runs the control plane until `condition` holds.
    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        let attempt = || {
            let seen = self.reconcile();
            condition(self).then_some(()).ok_or(seen)
        };
        if let Err(error) = Wait::new(what, HANG)
            .every(Duration::from_millis(50))
            .block_until(attempt)
        {
            panic!("{error}");
        }
    }

    /// Runs the control plane while `work` runs on another thread.
    #[track_caller]
    pub(crate) fn during<T: Send + 'static>(&mut self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let thread = std::thread::spawn(work);
        self.until("the I/O", |_| thread.is_finished());
        thread.join().unwrap()
    }

    /// Waits until exactly `nodes` are in sync, and know it.
    #[track_caller]
    pub(crate) fn until_in_sync(&mut self, volume: &str, nodes: &[&str]) {
        self.until("the in-sync set", |cluster| {
            let Volume { record, reports, .. } = &cluster.volumes[volume];
            let knows = |node: &str| {
                reports
                    .get(node)
                    .is_some_and(|report| report.revision == record.revision)
            };
            record.in_sync().eq(nodes.iter().copied()) && record.in_sync().all(knows)
        });
    }

    /// Creates a volume of 32 MiB, and attaches it to the first of `nodes`, on which the planner must place it.
    pub(crate) fn create(&mut self, volume: &'static str, nodes: &[&str]) -> PathBuf {
        let wish = self.wish(volume);
        (wish.size_bytes, wish.replicas, wish.preferred) = (32 * MIB, nodes.len(), Some(nodes[0].into()));
        let device = self.attach(volume, nodes[0]);
        self.until_in_sync(volume, nodes);
        device
    }

    pub(crate) fn attach(&mut self, volume: &'static str, node: &str) -> PathBuf {
        self.wish(volume).attached = Some(node.into());
        let open = |cluster: &Self| block_on(cluster.nodes[node].client.open_device(volume));
        self.until("the device", |cluster| open(cluster).is_ok());
        let device = open(self).unwrap().path;
        self.devices.push(device.clone());
        device
    }

    pub(crate) fn close(&mut self, volume: &str, node: &str) {
        self.until("the device to close", |cluster| {
            block_on(cluster.nodes[node].client.close_device(volume)).is_ok()
        });
    }

    /// Runs a mount command for the directory `name`.
    pub(crate) fn mount(&mut self, line: &str, source: &Path, name: &str) -> PathBuf {
        let target = self.dir.path().join(name);
        fs::create_dir_all(&target).unwrap();
        run(line, &[source, &target]);
        self.mounts.push(target.clone());
        target
    }

    /// Returns whether several replicas are in sync, and their images are equal.
    pub(crate) fn is_identical(&self, volume: &str) -> bool {
        let read = |node| fs::read(self.image(volume, node).unwrap()).unwrap();
        let images: Vec<_> = self.record(volume).in_sync().map(read).collect();
        images.len() > 1 && images.iter().all(|image| *image == images[0])
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes
            .values()
            .filter_map(|node| node.frozen)
            .for_each(|pid| signal(pid, Signal::SIGCONT));
        // A node with a device needs its peers for the last flush.
        let mut nodes: Vec<_> = self.nodes.values().collect();
        nodes.sort_by_key(|node| {
            !self
                .volumes
                .values()
                .any(|volume| volume.record.is_primary(&node.config.node))
        });
        for node in nodes {
            let _ = block_on(node.client.stop());
            let _ = engenho_blockdev::release_orphans(&node.run_dir);
        }
        for mount in self.mounts.iter().rev() {
            let _ = umount2(mount, MntFlags::MNT_DETACH);
        }
        self.devices.iter().for_each(|device| crate::os::remove_loop(device));
    }
}
