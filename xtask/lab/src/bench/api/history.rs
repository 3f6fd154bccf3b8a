//! History benchmark: write throughput with the history of changes, relative to that without it.

use std::path::Path;

use engenho_harness::{Cluster, prepare};

use super::{NAMESPACE, connections, progress, writes};
use crate::bench::report::Row;

const AIM: f64 = 0.95;
const ROUNDS: usize = 5;

/// Runs each load on new clusters, with and without the history by turns, and reports the median ratio.
pub(crate) async fn measure(binary: &Path, seconds: u64) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for clients in [1, 64] {
        for (verb, update) in [("creates", false), ("updates", true)] {
            let rate = async |flags: &[&str]| {
                let mut cluster = Cluster::empty(binary)?;
                cluster.add(flags).await?;
                prepare(&cluster.members[0].api()?, NAMESPACE).await?;
                let times = writes::load(&connections(&cluster, 4).await?, clients, update, seconds).await?;
                cluster.finish().await?;
                anyhow::Ok(times.count() as f64 / seconds as f64)
            };
            let mut ratios = Vec::new();
            for _ in 0..ROUNDS {
                let without = rate(&["--history-retention=off"]).await?;
                let with = rate(&[]).await?;
                progress(&format!(
                    "{verb} by {clients} clients: {with:.0}/s with the history, {without:.0}/s without"
                ));
                ratios.push(with / without);
            }
            ratios.sort_by(f64::total_cmp);
            let what = format!("{verb}, {clients} clients: rate with the history, of that without");
            rows.push(Row::at_least(&what, ratios[ROUNDS / 2], "ratio", AIM));
        }
    }
    Ok(rows)
}
