//! The standard `process_*` metrics. The API server and the kubelet run in one process, and both export them.

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Opts, TextEncoder};

/// Prometheus collector that reads `/proc/self` at each scrape.
pub struct Process(Vec<Desc>);

const CPU: (&str, &str) = (
    "process_cpu_seconds_total",
    "Total user and system CPU time spent in seconds.",
);
const GAUGES: [(&str, &str); 4] = [
    ("process_resident_memory_bytes", "Resident memory size in bytes."),
    ("process_virtual_memory_bytes", "Virtual memory size in bytes."),
    (
        "process_start_time_seconds",
        "Start time of the process since the Unix epoch in seconds.",
    ),
    ("process_open_fds", "Number of open file descriptors."),
];

impl Process {
    pub fn new() -> prometheus::Result<Self> {
        let describe = |(name, help)| prometheus::core::Describer::describe(&Opts::new(name, help));
        GAUGES
            .into_iter()
            .chain([CPU])
            .map(describe)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

fn read() -> anyhow::Result<Vec<MetricFamily>> {
    let process = procfs::process::Process::myself()?;
    let (stat, ticks) = (process.stat()?, procfs::ticks_per_second() as f64);
    let cpu = Counter::new(CPU.0, CPU.1)?;
    cpu.inc_by((stat.utime + stat.stime) as f64 / ticks);
    let started = procfs::boot_time_secs()? as f64 + stat.starttime as f64 / ticks;
    let values = [
        (stat.rss * procfs::page_size()) as f64,
        stat.vsize as f64,
        started,
        process.fd_count()? as f64,
    ];
    let mut families = cpu.collect();
    for ((name, help), value) in GAUGES.into_iter().zip(values) {
        let gauge = Gauge::new(name, help)?;
        gauge.set(value);
        families.extend(gauge.collect());
    }
    Ok(families)
}

impl Collector for Process {
    fn desc(&self) -> Vec<&Desc> {
        self.0.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        read().unwrap_or_default()
    }
}

/// Appends the metrics in the Prometheus text format.
pub fn render(out: &mut String) {
    let _ = TextEncoder::new().encode_utf8(&read().unwrap_or_default(), out);
}
