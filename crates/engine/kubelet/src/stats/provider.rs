//! Stats provider: builds the stats summary from CRI stats, volume stats and the size of log directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_cri::{Runtime, v1};
use engenho_mounts::{VolumeStats as VolumeUsage, Volumes};
use foundation::ordered::Order;
use foundation::tree::Usage;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::{
    ClaimReference, ContainerStats, CpuStats, FsStats, InterfaceStats, MemoryStats, NetworkStats, NodeStats,
    PodReference, PodStats, ProcessStats, RuntimeStats, Summary, SwapStats, VolumeStats, node,
};
use crate::blocking;
use crate::clock;
use crate::disk;
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;
use crate::pod_view::PodView;

/// Time for which a summary is cached.
const AGE_MAX: Duration = Duration::from_secs(2);
/// Time for which disk usage is cached, because walking directories is slow.
const DISK_AGE_MAX: Duration = Duration::from_secs(60);
/// Time after which the next pod's disks are measured, even if the last pod's measurement still runs.
const DISK_HEAD_START: Duration = Duration::from_millis(20);
/// A CPU rate needs two samples, and samples are only taken on demand. If the last one is older than `RATE_SPAN_MAX`,
/// or a container has none, two new ones are taken `RATE_SPAN_FIRST` apart.
const RATE_SPAN_MAX: Duration = Duration::from_secs(90);
const RATE_SPAN_FIRST: Duration = Duration::from_millis(500);
/// Minimum interval over which a CPU rate is computed, in nanoseconds.
const RATE_NS_MIN: u64 = 100_000_000;

/// Computes CPU usage rates from cumulative samples.
#[derive(Debug, Default)]
pub(super) struct CpuRates {
    /// Time and cumulative usage of the last sample in nanoseconds, and the rate since the sample before.
    last: BTreeMap<String, (u64, u64, Option<u64>)>,
    has_first_sample: bool,
}

impl CpuRates {
    /// Returns whether anything got its first sample, which gives no rate, since the last call.
    fn take_first_sample_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_first_sample)
    }

    /// Records a sample, and returns the usage since the previous one in nanocores.
    pub(crate) fn rate(&mut self, name: &str, time_ns: u64, used_ns: u64) -> Option<u64> {
        let Some(&(then_ns, then_used_ns, rate)) = self.last.get(name) else {
            self.last.insert(name.to_owned(), (time_ns, used_ns, None));
            self.has_first_sample = true;
            return None;
        };
        let passed = time_ns.saturating_sub(then_ns);
        if passed < RATE_NS_MIN {
            return rate;
        }
        let used = u128::from(used_ns.saturating_sub(then_used_ns));
        let rate = u64::try_from(used * 1_000_000_000 / u128::from(passed)).ok();
        self.last.insert(name.to_owned(), (time_ns, used_ns, rate));
        rate
    }
}

/// Disk usage of a pod's volumes and logs.
#[derive(Clone)]
struct DiskUsage {
    at: Instant,
    volumes: Vec<VolumeUsage>,
    /// Log usage by container name.
    logs: BTreeMap<String, Usage>,
}

/// Builds and caches stats summaries.
pub(crate) struct StatsProvider {
    runtime: Arc<dyn Runtime>,
    node: Arc<NodeState>,
    pod_cache: Arc<PodCache>,
    volumes: Volumes,
    /// The kubelet's root directory.
    dir: PathBuf,
    last: tokio::sync::Mutex<Option<(Instant, Arc<Summary>)>>,
    cores: Mutex<CpuRates>,
    disks: Mutex<BTreeMap<String, DiskUsage>>,
    /// Mount point of the image file system.
    images: Mutex<Option<PathBuf>>,
}

impl StatsProvider {
    pub(crate) fn new(
        runtime: Arc<dyn Runtime>,
        node: Arc<NodeState>,
        pod_cache: Arc<PodCache>,
        volumes: Volumes,
        dir: PathBuf,
    ) -> Self {
        Self {
            runtime,
            node,
            pod_cache,
            volumes,
            dir,
            last: tokio::sync::Mutex::default(),
            cores: Mutex::default(),
            disks: Mutex::default(),
            images: Mutex::default(),
        }
    }

    /// Returns the directory whose file system is the node's.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the current summary. Concurrent callers share one collection.
    pub(crate) async fn summary(&self) -> Arc<Summary> {
        let mut last = self.last.lock().await;
        if let Some((at, summary)) = &*last
            && at.elapsed() < AGE_MAX
        {
            return summary.clone();
        }
        let is_stale = last.as_ref().is_none_or(|(at, _)| at.elapsed() > RATE_SPAN_MAX);
        let mut summary = Arc::new(self.gather().await);
        let has_new_container = self.cores.lock().take_first_sample_flag();
        if is_stale || has_new_container {
            tokio::time::sleep(RATE_SPAN_FIRST).await;
            summary = Arc::new(self.gather().await);
        }
        *last = Some((Instant::now(), summary.clone()));
        summary
    }

    /// Returns the node stats that eviction signals need, without collecting pod stats.
    pub(crate) async fn node_stats(&self) -> NodeStats {
        let images = self.images_dir().await;
        let mut node = node::brief(&self.node.settings(), &self.dir);
        node.runtime = images.map(|path| RuntimeStats {
            image_fs: node::fs(&path, None),
            container_fs: None,
        });
        node
    }

    /// Returns the mount point of the image file system.
    pub(crate) async fn images_dir(&self) -> Option<PathBuf> {
        let known = self.images.lock().clone();
        match known {
            Some(known) => Some(known),
            None => self.images_of(&self.runtime.image_fs_info().await.unwrap_or_default()),
        }
    }

    /// Extracts and caches the mount point of the image file system.
    fn images_of(&self, info: &v1::ImageFsInfoResponse) -> Option<PathBuf> {
        let system = info.image_filesystems.first()?.fs_id.as_ref()?;
        let path = PathBuf::from(&system.mountpoint);
        *self.images.lock() = Some(path.clone());
        Some(path)
    }

    async fn gather(&self) -> Summary {
        let settings = self.node.settings();
        let containers = self.runtime.container_stats(None).await.unwrap_or_default();
        let sandboxes = self.runtime.pod_sandbox_stats(None).await.unwrap_or_default();
        let images = self.runtime.image_fs_info().await.unwrap_or_default();
        self.images_of(&images);
        let mut node = node::node(&settings, &self.dir, &mut self.cores.lock());
        let used = |systems: &[v1::FilesystemUsage]| {
            let system = systems.first()?;
            let path = PathBuf::from(&system.fs_id.as_ref()?.mountpoint);
            node::fs(
                &path,
                Some((value(&system.used_bytes)?, value(&system.inodes_used).unwrap_or(0))),
            )
        };
        let image_fs = used(&images.image_filesystems);
        node.runtime = Some(RuntimeStats {
            container_fs: used(&images.container_filesystems).or_else(|| image_fs.clone()),
            image_fs,
        });
        let views = self.pod_cache.all();
        self.disks
            .lock()
            .retain(|uid, _| views.iter().any(|view| view.uid() == uid));
        let is_here = |name: &str, view: &PodView| {
            view.uid() == name || view.containers.iter().any(|container| container.id == name)
        };
        let is_known = |name: &String| name.starts_with('/') || views.iter().any(|view| is_here(name, view));
        self.cores.lock().last.retain(|name, _| is_known(name));
        let mut measurements = Vec::new();
        for view in &views {
            let Some(sandbox) = &view.sandbox else { continue };
            measurements.push(async move { (view, sandbox, self.disk_usage(view).await) });
        }
        let mut pods = Vec::new();
        for (view, sandbox, disk_usage) in staggered(measurements).await {
            let own: Vec<&v1::ContainerStats> = containers
                .iter()
                .filter(|stats| {
                    let id = stats.attributes.as_ref().map(|attributes| attributes.id.as_str());
                    view.containers
                        .iter()
                        .any(|container| Some(container.id.as_str()) == id)
                })
                .collect();
            let whole = sandboxes.iter().find(|stats| {
                let attributes = stats.attributes.as_ref();
                attributes.is_some_and(|attributes| attributes.id == *sandbox)
            });
            pods.push(self.pod(view, &own, whole.and_then(|stats| stats.linux.as_ref()), &disk_usage));
        }
        pods.order_by(|one: &PodStats, other| {
            let key = |pod: &PodStats| (pod.pod_ref.namespace.clone(), pod.pod_ref.name.clone());
            key(one).cmp(&key(other))
        });
        Summary { node, pods }
    }

    /// Returns the disk usage of a pod's volumes and logs, cached for `DISK_AGE_MAX`.
    async fn disk_usage(&self, view: &PodView) -> DiskUsage {
        let uid = view.uid().to_owned();
        if let Some(known) = self.disks.lock().get(&uid)
            && known.at.elapsed() < DISK_AGE_MAX
        {
            return known.clone();
        }
        let volumes = self.volumes.stats(&uid).await;
        let folders: BTreeMap<String, PathBuf> = view
            .containers
            .iter()
            .filter_map(|container| Some((container.name.clone(), container.log.parent()?.to_owned())))
            .collect();
        let count = move || {
            let folders = folders.into_iter();
            folders.map(|(name, folder)| (name, disk::usage(&folder))).collect()
        };
        let counted = DiskUsage {
            at: Instant::now(),
            volumes,
            logs: blocking::run("log usage scan", count).await.unwrap_or_default(),
        };
        self.disks.lock().insert(uid, counted.clone());
        counted
    }

    fn pod(
        &self,
        view: &PodView,
        containers: &[&v1::ContainerStats],
        whole: Option<&v1::LinuxPodSandboxStats>,
        disk_usage: &DiskUsage,
    ) -> PodStats {
        let started = view.pod.status.as_ref().and_then(|status| status.start_time.clone());
        let started = started.unwrap_or_else(|| clock::time(0));
        let containers: Vec<ContainerStats> = containers
            .iter()
            .filter_map(|stats| self.container(view, stats, disk_usage))
            .collect();
        let metadata = &view.pod.metadata;
        let text = |part: &Option<String>| part.clone().unwrap_or_default();
        let network = whole.and_then(|stats| stats.network.as_ref()).and_then(network);
        let processes = whole.and_then(|stats| stats.process.as_ref());
        let processes = processes.and_then(|process| value(&process.process_count));
        PodStats {
            pod_ref: PodReference {
                name: text(&metadata.name),
                namespace: text(&metadata.namespace),
                uid: text(&metadata.uid),
            },
            start_time: started,
            cpu: whole
                .and_then(|stats| self.cpu(view.uid(), stats.cpu.as_ref()))
                .or_else(|| sum_cpu(&containers)),
            memory: whole
                .and_then(|stats| memory(stats.memory.as_ref()))
                .or_else(|| sum_memory(&containers)),
            swap: sum_swap(&containers),
            network,
            ephemeral_storage: ephemeral(&self.dir, &containers, &disk_usage.volumes),
            volumes: disk_usage
                .volumes
                .iter()
                .map(|volume| of_volume(view, volume))
                .collect(),
            process_stats: processes.map(|process_count| ProcessStats { process_count }),
            containers,
        }
    }

    fn container(&self, view: &PodView, stats: &v1::ContainerStats, disk_usage: &DiskUsage) -> Option<ContainerStats> {
        let attributes = stats.attributes.as_ref()?;
        let run = view.containers.iter().find(|container| container.id == attributes.id)?;
        if run.state != v1::ContainerState::ContainerRunning {
            return None;
        }
        let status = view.pod.status.as_ref()?;
        let lists = [
            &status.container_statuses,
            &status.init_container_statuses,
            &status.ephemeral_container_statuses,
        ];
        let mut statuses = lists.into_iter().flatten().flatten();
        let own = statuses
            .find(|one| one.name == run.name)
            .and_then(|one| one.state.as_ref());
        let started = own.and_then(|state| state.running.as_ref()?.started_at.clone());
        let layer = stats.writable_layer.as_ref();
        let layer = layer.map(|layer| {
            (
                value(&layer.used_bytes).unwrap_or(0),
                value(&layer.inodes_used).unwrap_or(0),
            )
        });
        let logs = disk_usage.logs.get(&run.name);
        let log_root = self.node.settings().log_root.clone();
        Some(ContainerStats {
            name: run.name.clone(),
            start_time: started.unwrap_or_else(|| clock::time(0)),
            cpu: self.cpu(&run.id, stats.cpu.as_ref()),
            memory: memory(stats.memory.as_ref()),
            swap: stats.swap.as_ref().and_then(swap),
            rootfs: layer.and_then(|used| node::fs(&self.dir, Some(used))),
            logs: logs.and_then(|usage| node::fs(&log_root, Some((usage.bytes, usage.inodes)))),
        })
    }

    /// Converts CRI CPU stats. The rate is computed here if the runtime does not report it.
    fn cpu(&self, name: &str, usage: Option<&v1::CpuUsage>) -> Option<CpuStats> {
        let usage = usage?;
        let used_ns = value(&usage.usage_core_nano_seconds)?;
        let time_ns = u64::try_from(usage.timestamp).unwrap_or_default();
        let rate = self.cores.lock().rate(name, time_ns, used_ns);
        Some(CpuStats {
            time: clock::time(time_ns / 1_000_000),
            usage_nano_cores: value(&usage.usage_nano_cores).or(rate),
            usage_core_nano_seconds: Some(used_ns),
        })
    }
}

/// Runs quick measurements one at a time, to spare threads, and slow ones concurrently. The waits for a few slow volumes
/// would otherwise add up to more than a scrape's timeout. The results are in any order.
async fn staggered<F: Future>(measurements: Vec<F>) -> Vec<F::Output> {
    let (mut running, mut done) = (FuturesUnordered::new(), Vec::new());
    for measurement in measurements {
        running.push(measurement);
        if let Ok(finished) = tokio::time::timeout(DISK_HEAD_START, running.next()).await {
            done.extend(finished);
        }
    }
    while let Some(finished) = running.next().await {
        done.push(finished);
    }
    done
}

fn value(number: &Option<v1::UInt64Value>) -> Option<u64> {
    number.as_ref().map(|number| number.value)
}

fn memory(usage: Option<&v1::MemoryUsage>) -> Option<MemoryStats> {
    let usage = usage?;
    Some(MemoryStats {
        time: clock::time(u64::try_from(usage.timestamp / 1_000_000).unwrap_or_default()),
        available_bytes: value(&usage.available_bytes),
        usage_bytes: value(&usage.usage_bytes),
        working_set_bytes: value(&usage.working_set_bytes),
        rss_bytes: value(&usage.rss_bytes),
        page_faults: value(&usage.page_faults),
        major_page_faults: value(&usage.major_page_faults),
    })
}

fn swap(usage: &v1::SwapUsage) -> Option<SwapStats> {
    Some(SwapStats {
        time: clock::time(u64::try_from(usage.timestamp / 1_000_000).unwrap_or_default()),
        swap_available_bytes: value(&usage.swap_available_bytes),
        swap_usage_bytes: value(&usage.swap_usage_bytes)?,
    })
}

fn network(usage: &v1::NetworkUsage) -> Option<NetworkStats> {
    let interface = |one: &v1::NetworkInterfaceUsage| InterfaceStats {
        name: one.name.clone(),
        rx_bytes: value(&one.rx_bytes),
        rx_errors: value(&one.rx_errors),
        tx_bytes: value(&one.tx_bytes),
        tx_errors: value(&one.tx_errors),
    };
    Some(NetworkStats {
        time: clock::time(u64::try_from(usage.timestamp / 1_000_000).unwrap_or_default()),
        default: usage.default_interface.as_ref().map(interface)?,
        interfaces: usage.interfaces.iter().map(interface).collect(),
    })
}

/// Sums the known values. Returns `None` if no value is known.
fn sum(parts: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    parts.flatten().reduce(u64::saturating_add)
}

fn sum_cpu(containers: &[ContainerStats]) -> Option<CpuStats> {
    let all = || containers.iter().filter_map(|container| container.cpu.as_ref());
    Some(CpuStats {
        time: all().next()?.time.clone(),
        usage_nano_cores: sum(all().map(|cpu| cpu.usage_nano_cores)),
        usage_core_nano_seconds: sum(all().map(|cpu| cpu.usage_core_nano_seconds)),
    })
}

fn sum_swap(containers: &[ContainerStats]) -> Option<SwapStats> {
    let all = || containers.iter().filter_map(|container| container.swap.as_ref());
    Some(SwapStats {
        time: all().next()?.time.clone(),
        swap_available_bytes: None,
        swap_usage_bytes: sum(all().map(|swap| Some(swap.swap_usage_bytes)))?,
    })
}

fn sum_memory(containers: &[ContainerStats]) -> Option<MemoryStats> {
    let all = || containers.iter().filter_map(|container| container.memory.as_ref());
    Some(MemoryStats {
        time: all().next()?.time.clone(),
        available_bytes: None,
        usage_bytes: sum(all().map(|memory| memory.usage_bytes)),
        working_set_bytes: sum(all().map(|memory| memory.working_set_bytes)),
        rss_bytes: sum(all().map(|memory| memory.rss_bytes)),
        page_faults: sum(all().map(|memory| memory.page_faults)),
        major_page_faults: sum(all().map(|memory| memory.major_page_faults)),
    })
}

/// Returns a pod's ephemeral storage usage: writable layers, logs and local ephemeral volumes.
fn ephemeral(dir: &Path, containers: &[ContainerStats], volumes: &[VolumeUsage]) -> Option<FsStats> {
    let parts = || {
        containers
            .iter()
            .flat_map(|container| [&container.rootfs, &container.logs])
            .flatten()
    };
    let volumes = || volumes.iter().filter(|volume| volume.is_ephemeral_storage);
    let bytes = sum(parts()
        .map(|part| part.used_bytes)
        .chain(volumes().map(|volume| volume.used_bytes)));
    let inodes = sum(parts()
        .map(|part| part.inodes_used)
        .chain(volumes().map(|volume| volume.inodes_used)));
    node::fs(dir, Some((bytes.unwrap_or(0), inodes.unwrap_or(0))))
}

fn of_volume(view: &PodView, volume: &VolumeUsage) -> VolumeStats {
    let claim = volume.claim.clone().map(|name| ClaimReference {
        name,
        namespace: view.pod.metadata.namespace.clone().unwrap_or_default(),
    });
    VolumeStats {
        fs: FsStats {
            time: clock::time(clock::now_ms()),
            available_bytes: volume.available_bytes,
            capacity_bytes: volume.capacity_bytes,
            used_bytes: volume.used_bytes,
            inodes_free: volume.inodes_free,
            inodes: volume.inodes,
            inodes_used: volume.inodes_used,
        },
        name: volume.name.clone(),
        pvc_ref: claim,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_slow_measurements_overlap() {
        for (each_ms, total_ms) in [(1, 100), (3000, 4980)] {
            let started = tokio::time::Instant::now();
            let measure = |_| async move { tokio::time::sleep(Duration::from_millis(each_ms)).await };
            assert_eq!(staggered((0..100).map(measure).collect()).await.len(), 100);
            assert_eq!(started.elapsed(), Duration::from_millis(total_ms));
        }
    }

    #[test]
    fn each_new_container_asks_for_a_second_sample_once() {
        let mut cores = CpuRates::default();
        for name in ["old", "new"] {
            cores.rate(name, 0, 0);
            assert!(cores.take_first_sample_flag());
            assert_eq!(cores.rate(name, RATE_NS_MIN, 0), Some(0));
            assert!(!cores.take_first_sample_flag());
        }
    }

    #[test]
    fn cpu_rate_needs_two_samples() {
        let mut cores = CpuRates::default();
        let second = 1_000_000_000;
        assert_eq!(cores.rate("a", second, 100), None);
        assert_eq!(cores.rate("a", 2 * second, 100 + second / 2), Some(second / 2));
        // The interval is too short for a new rate.
        assert_eq!(cores.rate("a", 2 * second + 5, 100 + second), Some(second / 2));
        assert_eq!(cores.rate("a", 4 * second, 100 + second / 2), Some(0));
    }
}
