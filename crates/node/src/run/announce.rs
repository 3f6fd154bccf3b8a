//! What this machine is, for the announcement of its member.

use engenho_member::announce::{AgentReport, Extra};
use parking_lot::Mutex;
use revoada::{Announcement, Member};

use super::config::{RunConfig, Runtime};

/// What this member tells the others. Several tasks each change their part of it.
pub struct Announcer {
    member: Member,
    said: Mutex<(Announcement, Extra)>,
}

impl Announcer {
    /// Starts from what the member was started with.
    pub fn new(member: Member, announcement: Announcement) -> Self {
        let extra = Extra::of(&announcement);
        let said = Mutex::new((announcement, extra));
        Self { member, said }
    }

    /// Returns what is said of the machine now.
    pub fn extra(&self) -> Extra {
        self.said.lock().1.clone()
    }

    /// Changes the announcement and publishes it.
    pub fn update(&self, change: impl FnOnce(&mut Announcement, &mut Extra)) {
        let (announcement, extra) = &mut *self.said.lock();
        change(announcement, extra);
        match serde_json::to_string(extra) {
            Ok(text) => announcement.extra = text,
            Err(error) => tracing::error!(%error, "failed to encode this member's announcement"),
        }
        self.member.announce(announcement.clone());
    }
}

/// Looks at this machine. Its addresses are left empty.
pub fn find(config: &RunConfig) -> Extra {
    let uname = rustix::system::uname();
    let disk_bytes =
        rustix::fs::statvfs(&config.data_dir).map_or(0, |stat| stat.f_blocks.saturating_mul(stat.f_frsize));
    Extra {
        content: Vec::new(),
        etcd: None,
        settings: None,
        pod_key: None,
        ips: Vec::new(),
        hosts: Vec::new(),
        hostname: uname.nodename().to_string_lossy().to_lowercase(),
        labels: config.labels.clone(),
        taints: config
            .taints
            .iter()
            .map(|taint| (taint.key.clone(), taint.value.clone(), taint.effect.clone()))
            .collect(),
        cpu_milli: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64) * 1000,
        memory_bytes: memory_bytes(),
        disk_bytes,
        pods_max: config.kubelet.pods_max,
        kernel: uname.release().to_string_lossy().into_owned(),
        os_image: os_image(),
        machine_id: line("/etc/machine-id"),
        boot_id: line("/proc/sys/kernel/random/boot_id"),
        architecture: architecture().to_owned(),
        no_self_upgrade: config.no_self_upgrade || !crate::upgrade::is_replaceable(),
        agent: (config.runtime != Runtime::None).then(|| AgentReport {
            not_ready: Some("the node agent is starting".to_owned()),
            ..AgentReport::default()
        }),
    }
}

fn line(path: &str) -> String {
    std::fs::read_to_string(path)
        .map(|text| text.trim().to_owned())
        .unwrap_or_default()
}

fn memory_bytes() -> u64 {
    let info = line("/proc/meminfo");
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    total
        .and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok())
        .unwrap_or(0)
        * 1024
}

fn os_image() -> String {
    let release = line("/etc/os-release");
    let pretty = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    pretty.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

/// Returns this machine's architecture as Go and Kubernetes name it.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}
