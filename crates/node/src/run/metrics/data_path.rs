//! Metrics of this node's sized and replicated volumes.

use engenho_volume_agent::{Metrics, VolumeMetrics};
use prometheus::proto::MetricType::{COUNTER, GAUGE};

use super::families::{Families, labels, sample};

pub(super) fn collect(out: &mut Families, metrics: &Metrics) {
    out.gauge(
        "engenho_volume_data_path_up",
        "1 if the volume data path answers. Absent on a node without volumes.",
        f64::from(metrics.is_up),
    );
    if let Some(space) = metrics.space {
        out.gauge(
            "engenho_volume_store_capacity_bytes",
            "Size of the disk that holds volume images, without the host's reserve.",
            space.capacity_bytes as f64,
        );
        out.gauge(
            "engenho_volume_store_free_bytes",
            "Space that volume images may still take.",
            space.free_bytes as f64,
        );
        out.gauge(
            "engenho_volume_store_full",
            "1 if the disk that holds volume images is full or almost full.",
            f64::from(space.is_full()),
        );
    }
    let mut family = |name: &str, help: &str, kind, value: fn(&VolumeMetrics) -> u64| {
        let series = metrics.volumes.iter().map(|volume| {
            let mut metric = sample(kind, value(volume) as f64);
            metric.set_label(labels(&[
                ("namespace", volume.claim.namespace.as_str()),
                ("persistentvolumeclaim", volume.claim.name.as_str()),
                ("volume", volume.name.as_str()),
            ]));
            metric
        });
        out.push(name, help, kind, series.collect());
    };
    family(
        "engenho_volume_replicas_desired",
        "Number of replicas that a volume should have.",
        GAUGE,
        |volume| volume.replicas_desired.into(),
    );
    family(
        "engenho_volume_replicas_in_sync",
        "Number of a volume's replicas that have every flushed write.",
        GAUGE,
        |volume| volume.replicas_in_sync as u64,
    );
    family(
        "engenho_volume_available",
        "0 if a volume is in the state Unavailable, otherwise 1.",
        GAUGE,
        |volume| volume.is_available.into(),
    );
    family(
        "engenho_volume_device_failed",
        "1 while a volume's device on this node fails all I/O.",
        GAUGE,
        |volume| volume.is_device_failed.into(),
    );
    family(
        "engenho_volume_reads_total",
        "Read requests of a volume's device.",
        COUNTER,
        |volume| volume.statistics.reads,
    );
    family(
        "engenho_volume_read_bytes_total",
        "Bytes read from a volume's device.",
        COUNTER,
        |volume| volume.statistics.read_bytes,
    );
    family(
        "engenho_volume_writes_total",
        "Write requests of a volume's device.",
        COUNTER,
        |volume| volume.statistics.writes,
    );
    family(
        "engenho_volume_written_bytes_total",
        "Bytes written to a volume's device.",
        COUNTER,
        |volume| volume.statistics.written_bytes,
    );
    family(
        "engenho_volume_flushes_total",
        "Flush requests of a volume's device.",
        COUNTER,
        |volume| volume.statistics.flushes,
    );
    family(
        "engenho_volume_io_errors_total",
        "Failed requests of a volume's device.",
        COUNTER,
        |volume| volume.statistics.io_errors,
    );
    family(
        "engenho_volume_no_space_errors_total",
        "Operations of this node's replica that found the disk full.",
        COUNTER,
        |volume| volume.statistics.no_space_errors,
    );
    family(
        "engenho_volume_checksum_errors_total",
        "Operations of this node's replica that found corrupt data.",
        COUNTER,
        |volume| volume.statistics.checksum_errors,
    );
    family(
        "engenho_volume_sent_bytes_total",
        "Bytes of replication traffic to other nodes.",
        COUNTER,
        |volume| volume.statistics.sent_bytes,
    );
    family(
        "engenho_volume_received_bytes_total",
        "Bytes of replication traffic from other nodes.",
        COUNTER,
        |volume| volume.statistics.received_bytes,
    );
}
