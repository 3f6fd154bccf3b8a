//! Metrics of the image store and of image sharing between members.

use std::sync::atomic::Ordering::Relaxed;

use engenho_images::ImageStore;

use super::Families;

pub(super) fn collect(out: &mut Families, open: &ImageStore) {
    let traffic = open.images.traffic();
    out.counter(
        "engenho_content_peer_bytes_total",
        "Bytes of image layers downloaded from other members.",
        traffic.peers.load(Relaxed) as f64,
    );
    out.counter(
        "engenho_content_registry_bytes_total",
        "Bytes of image layers downloaded from registries and mirrors.",
        traffic.registries.load(Relaxed) as f64,
    );
    out.counter(
        "engenho_content_local_bytes_total",
        "Bytes of image layers that were already present when pulled.",
        traffic.local.load(Relaxed) as f64,
    );
    out.counter(
        "engenho_content_verification_failures_total",
        "Number of downloads whose content did not match its digest.",
        traffic.wrong.load(Relaxed) as f64,
    );
    out.gauge(
        "engenho_content_disk_bytes",
        "Disk space used by images, both compressed and unpacked, in bytes.",
        open.images.usage().bytes as f64,
    );
    let Some(stats) = open.exchange.as_ref().map(|exchange| exchange.stats()) else {
        return;
    };
    out.counter(
        "engenho_content_sent_bytes_total",
        "Bytes sent to other members.",
        stats.sent_bytes as f64,
    );
    out.counter(
        "engenho_content_fetched_blobs_total",
        "Number of image layers downloaded in verified chunks.",
        stats.fetched as f64,
    );
    out.counter(
        "engenho_content_blob_peers_total",
        "Number of members that had a downloaded layer, summed over all such layers.",
        stats.holders as f64,
    );
    out.gauge(
        "engenho_content_arriving_blobs",
        "Number of image layers that are being downloaded.",
        stats.arriving as f64,
    );
    out.gauge(
        "engenho_content_distrusted_members",
        "Number of members that are no longer used as a source because they sent corrupt content.",
        stats.distrusted as f64,
    );
}
