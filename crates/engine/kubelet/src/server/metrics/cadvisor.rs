//! `/metrics/cadvisor`: usage of the node, pods and containers, under cAdvisor's names and labels.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use engenho_features::Feature;
use engenho_podspec::CgroupVersion;
use engenho_podspec::cgroups::pod_cgroup;
use prometheus::proto::MetricFamily;

use super::family::{Families, Labels};
use super::{Used, cpu_seconds, number, seconds};
use crate::cgroups::Cgroups;
use crate::clock;
use crate::handle::KubeletHandle;
use crate::pod_view::PodView;
use crate::stats::cgroup::{CgroupStats, container_cgroup};
use crate::stats::pressure::Psi;
use crate::stats::{FsStats, NodeStats, PodStats, Summary, block_io};

/// The `image` of a pod's network series. cAdvisor has them from the pause container, and dashboards and Grafana's
/// k8s-monitoring chart drop the series without an image.
const SANDBOX_IMAGE: &str = "pause";

/// Returns all metric families. Blocks on file reads.
pub(super) fn gather(kubelet: &KubeletHandle, summary: &Summary) -> Vec<MetricFamily> {
    let settings = kubelet.settings();
    let mut all = Collector {
        families: Families::default(),
        cgroups: &kubelet.server.cgroups,
        version: settings.cgroup_version,
        fs_device: fs_device(kubelet.stats.dir()),
        has_psi: settings.features.enabled(Feature::KubeletPSI),
    };
    for (metric, resource) in [
        (("machine_cpu_cores", "Number of logical CPU cores"), "cpu"),
        (
            ("machine_memory_bytes", "Memory capacity of the node in bytes"),
            "memory",
        ),
    ] {
        let amount = settings.capacity.get(resource).map(|amount| amount.value() as f64);
        all.families.add(metric, &[], amount, None);
    }
    all.node(&summary.node);
    let views = kubelet.pods();
    for stats in &summary.pods {
        if let Some(view) = views.iter().find(|view| view.uid() == stats.pod_ref.uid) {
            all.pod(view, stats, &pod_cgroup(&view.pod, &settings));
        }
    }
    all.families.complete()
}

fn labels<'l>(
    id: &'l str,
    name: &'l str,
    image: &'l str,
    container: &'l str,
    namespace: &'l str,
    pod: &'l str,
) -> [(&'l str, &'l str); 6] {
    [
        ("container", container),
        ("id", id),
        ("image", image),
        ("name", name),
        ("namespace", namespace),
        ("pod", pod),
    ]
}

/// Returns the path of the block device `MAJOR:MINOR`, or those numbers if there is none.
fn device_name(numbers: String) -> String {
    let link = std::fs::read_link(format!("/sys/dev/block/{numbers}")).unwrap_or_default();
    link.file_name()
        .map_or(numbers, |name| format!("/dev/{}", name.display()))
}

fn fs_device(dir: &Path) -> String {
    let device = rustix::fs::stat(dir).map_or(0, |stat| stat.st_dev);
    device_name(format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device)))
}

struct Collector<'a> {
    families: Families,
    cgroups: &'a Cgroups,
    version: CgroupVersion,
    /// The device of the node's file system.
    fs_device: String,
    has_psi: bool,
}

impl Collector<'_> {
    /// Adds the series of the root cgroup, which stands for the whole host.
    fn node(&mut self, node: &NodeStats) {
        let root = labels("/", "", "", "", "", "");
        self.usage(&root, (node.cpu.as_ref(), node.memory.as_ref()));
        self.cgroup(&root, "/");
        self.file_system(&root, node.fs.as_ref());
        if let (Some(network), Ok(pid)) = (&node.network, i32::try_from(std::process::id())) {
            self.network(&root, pid, |name| name == network.default.name);
        }
    }

    /// Makes cgroup v1 count I/O on all disks, through a pod's cgroup. This is tried only once, because the kernel
    /// waits for each disk's requests in flight.
    fn start_io_accounting(&self, group: &str) {
        static IS_STARTED: AtomicBool = AtomicBool::new(false);
        let dir = self.cgroups.folder("blkio", group);
        if matches!(self.version, CgroupVersion::V1) && dir.is_dir() && !IS_STARTED.swap(true, Ordering::Relaxed) {
            // A disk with a throttling rule is already counted, so no rule is overwritten.
            let counted = CgroupStats::read(self.cgroups, self.version, "/").io;
            let disks = block_io::of_disks(Path::new(block_io::SYS_BLOCK)).into_keys();
            let uncounted: Vec<String> = disks.filter(|disk| !counted.contains_key(disk)).collect();
            block_io::start_accounting(&dir, &uncounted);
        }
    }

    fn file_system(&mut self, labels: Labels<'_>, fs: Option<&FsStats>) {
        let Some(fs) = fs else { return };
        let labels = [labels, &[("device", self.fs_device.as_str())]].concat();
        #[rustfmt::skip]
        let samples = [
            ("container_fs_usage_bytes", "Used bytes of the writable layer or the node's file system", fs.used_bytes),
            ("container_fs_limit_bytes", "Capacity of the file system in bytes", fs.capacity_bytes),
            ("container_fs_inodes_free", "Free inodes of the file system", fs.inodes_free),
        ];
        for (name, help, value) in samples {
            self.families.add((name, help), &labels, number(value), Some(&fs.time));
        }
    }

    fn pod(&mut self, view: &PodView, stats: &PodStats, group: &str) {
        let (pod, namespace) = (stats.pod_ref.name.as_str(), stats.pod_ref.namespace.as_str());
        let of_pod = labels(group, "", "", "", namespace, pod);
        self.usage(&of_pod, (stats.cpu.as_ref(), stats.memory.as_ref()));
        self.start_io_accounting(group);
        self.cgroup(&of_pod, group);
        let processes = number(stats.process_stats.as_ref().map(|stats| stats.process_count));
        self.families
            .add(("container_processes", "Number of processes"), &of_pod, processes, None);

        let mut pid = None;
        for container in &stats.containers {
            let Some(run) = view.containers.iter().find(|run| run.name == container.name) else {
                continue;
            };
            let id = container_cgroup(self.cgroups, group, &run.id);
            pid = pid.or_else(|| self.first_process(&id));
            let wanted = crate::pods::container(&view.pod, &run.name);
            let image = wanted.and_then(|container| container.image.clone()).unwrap_or_default();
            let own = labels(&id, &run.id, &image, &run.name, namespace, pod);
            self.usage(&own, (container.cpu.as_ref(), container.memory.as_ref()));
            self.cgroup(&own, &id);
            let started = (
                "container_start_time_seconds",
                "Start time of the container in seconds since the Unix epoch",
            );
            self.families.add(started, &own, seconds(&container.start_time), None);
            self.file_system(&own, container.rootfs.as_ref());
        }
        if let (Some(pid), Some(sandbox), Some(_)) = (pid, &view.sandbox, &stats.network) {
            let id = container_cgroup(self.cgroups, group, sandbox);
            let of_sandbox = labels(&id, sandbox, SANDBOX_IMAGE, "", namespace, pod);
            self.network(&of_sandbox, pid, |name| name != "lo");
        }
    }

    /// Adds pressure stall information.
    fn pressure(&mut self, labels: Labels<'_>, group: &str) {
        if !self.has_psi {
            return;
        }
        for (resource, full, some) in [
            (
                "cpu",
                (
                    "container_pressure_cpu_stalled_seconds_total",
                    "Time in which all tasks waited for CPU",
                ),
                (
                    "container_pressure_cpu_waiting_seconds_total",
                    "Time in which some task waited for CPU",
                ),
            ),
            (
                "memory",
                (
                    "container_pressure_memory_stalled_seconds_total",
                    "Time in which all tasks waited for memory",
                ),
                (
                    "container_pressure_memory_waiting_seconds_total",
                    "Time in which some task waited for memory",
                ),
            ),
            (
                "io",
                (
                    "container_pressure_io_stalled_seconds_total",
                    "Time in which all tasks waited for I/O",
                ),
                (
                    "container_pressure_io_waiting_seconds_total",
                    "Time in which some task waited for I/O",
                ),
            ),
        ] {
            if let Some(psi) = Psi::read(self.cgroups, group, resource) {
                self.families.add(full, labels, Some(psi.full.total as f64 / 1e6), None);
                self.families.add(some, labels, Some(psi.some.total as f64 / 1e6), None);
            }
        }
    }

    fn first_process(&self, group: &str) -> Option<i32> {
        let listed = std::fs::read_to_string(self.cgroups.folder("pids", group).join("cgroup.procs"));
        listed.ok()?.lines().next()?.parse().ok()
    }

    /// Adds the CPU and memory metrics that the runtime reports.
    fn usage(&mut self, labels: Labels<'_>, (cpu, memory): Used<'_>) {
        let used = (
            "container_cpu_usage_seconds_total",
            "Cumulative CPU time of the container in core-seconds",
        );
        let of_cpu = [labels, &[("cpu", "total")]].concat();
        self.families
            .add(used, &of_cpu, cpu_seconds(cpu), cpu.map(|cpu| &cpu.time));
        let seen = (
            "container_last_seen",
            "Time the container was last seen, in seconds since the Unix epoch",
        );
        self.families
            .add(seen, labels, Some((clock::now_ms() / 1000) as f64), None);
        let Some(memory) = memory else { return };
        for (name, help, value) in [
            (
                "container_memory_usage_bytes",
                "Memory usage in bytes, including the page cache",
                memory.usage_bytes,
            ),
            (
                "container_memory_working_set_bytes",
                "Memory working set of the container in bytes",
                memory.working_set_bytes,
            ),
            (
                "container_memory_rss",
                "Anonymous memory (RSS) in bytes",
                memory.rss_bytes,
            ),
        ] {
            self.families
                .add((name, help), labels, number(value), Some(&memory.time));
        }
        for (kind, count) in [
            ("pgfault", memory.page_faults),
            ("pgmajfault", memory.major_page_faults),
        ] {
            let labels = [labels, &[("failure_type", kind), ("scope", "container")]].concat();
            let faults = ("container_memory_failures_total", "Number of page faults");
            self.families.add(faults, &labels, number(count), Some(&memory.time));
        }
    }

    fn cgroup(&mut self, labels: Labels<'_>, group: &str) {
        self.pressure(labels, group);
        let mut stats = CgroupStats::read(self.cgroups, self.version, group);
        if group == "/" {
            // The disks' own counters need no controller.
            stats.io = block_io::of_disks(Path::new(block_io::SYS_BLOCK));
        }
        #[rustfmt::skip]
        let samples = [
            ("container_cpu_user_seconds_total", "CPU time in user mode", stats.user_seconds),
            ("container_cpu_system_seconds_total", "CPU time in the kernel", stats.system_seconds),
            ("container_cpu_cfs_periods_total", "CFS periods that have elapsed", stats.periods),
            ("container_cpu_cfs_throttled_periods_total", "CFS periods that were throttled", stats.throttled_periods),
            ("container_cpu_cfs_throttled_seconds_total", "Time spent throttled", stats.throttled_seconds),
            ("container_spec_cpu_quota", "CFS quota in microseconds", stats.cpu_quota_us),
            ("container_spec_cpu_period", "CFS period in microseconds", stats.cpu_period_us),
            ("container_spec_memory_limit_bytes", "Memory limit in bytes; 0 if unlimited", stats.memory_limit_bytes),
            ("container_memory_cache", "Page cache in bytes", stats.cache_bytes),
            ("container_memory_swap", "Swap in bytes", stats.swap_bytes),
            ("container_memory_max_usage_bytes", "Peak memory usage in bytes", stats.peak_bytes),
            ("container_oom_events_total", "Number of OOM kills", stats.oom_kills),
            ("container_threads", "Number of threads", stats.threads),
            ("container_threads_max", "Maximum number of threads; 0 if unlimited", stats.threads_max),
            ("container_memory_mapped_file", "Size of memory-mapped files in bytes", stats.mapped_bytes),
            ("container_memory_failcnt", "Number of times that usage hit the memory limit", stats.memory_limit_hits),
        ];
        for (name, help, value) in samples {
            self.families.add((name, help), labels, value, None);
        }
        let io = [
            ("container_fs_reads_bytes_total", "Bytes read from a block device"),
            ("container_fs_writes_bytes_total", "Bytes written to a block device"),
            ("container_fs_reads_total", "Reads from a block device"),
            ("container_fs_writes_total", "Writes to a block device"),
        ];
        for (numbers, counts) in stats.io {
            let device = device_name(numbers);
            let labels = [labels, &[("device", device.as_str())]].concat();
            for (metric, count) in io.into_iter().zip(counts) {
                self.families.add(metric, &labels, Some(count), None);
            }
        }
    }

    /// Adds the interfaces of the network namespace that a process is in.
    fn network(&mut self, labels: Labels<'_>, pid: i32, is_wanted: impl Fn(&str) -> bool) {
        let devices = procfs::process::Process::new(pid).and_then(|process| process.dev_status());
        for device in devices
            .unwrap_or_default()
            .into_values()
            .filter(|device| is_wanted(&device.name))
        {
            let labels = [labels, &[("interface", device.name.as_str())]].concat();
            #[rustfmt::skip]
            let samples = [
                ("container_network_receive_bytes_total", "Bytes received", device.recv_bytes),
                ("container_network_receive_packets_total", "Packets received", device.recv_packets),
                ("container_network_receive_packets_dropped_total", "Incoming packets dropped", device.recv_drop),
                ("container_network_receive_errors_total", "Errors while receiving", device.recv_errs),
                ("container_network_transmit_bytes_total", "Bytes sent", device.sent_bytes),
                ("container_network_transmit_packets_total", "Packets sent", device.sent_packets),
                ("container_network_transmit_packets_dropped_total", "Outgoing packets dropped", device.sent_drop),
                ("container_network_transmit_errors_total", "Errors while sending", device.sent_errs),
            ];
            for (name, help, value) in samples {
                self.families.add((name, help), &labels, Some(value as f64), None);
            }
        }
    }
}
