//! Instructions that one member executes for each operation of the main paths, compared with their record.
//!
//! Unlike a rate, a count shows a growth of a few percent. That of a write is higher on a slow or busy machine, where
//! only a baseline from the same run is comparable.

mod counter;
mod paths;

use std::path::{Path, PathBuf};
use std::time::Duration;

use engenho_harness::Cluster;
use xtask::record::{Figures, Record};

use self::counter::Counter;
use super::api::progress;
use super::report::{Report, Row};

const RECORD: Record = Record {
    path: "xtask/instructions.txt",
    command: "cargo xtask bench instructions --record",
};
const GROWTH_PERCENT_MAX: u64 = 5;

/// Arguments of `bench instructions`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Replace the record with the measured counts
    #[arg(long)]
    record: bool,
    /// Compare with this binary, which runs at the same time, instead of the record
    #[arg(long, value_name = "FILE", conflicts_with = "record")]
    baseline: Option<PathBuf>,
}

/// Counts each path. Its target is its record, and the growth that is allowed.
pub(crate) async fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
    let (before, counts) = match &args.baseline {
        Some(baseline) => tokio::try_join!(Box::pin(count(baseline)), Box::pin(count(binary)))?,
        None if args.record => {
            let counts = Box::pin(count(binary)).await?;
            RECORD.write(&counts)?;
            (counts.clone(), counts)
        }
        None => (RECORD.read()?, Box::pin(count(binary)).await?),
    };
    let rows = compare(&before, &counts);
    if args.baseline.is_none() && rows.iter().any(|row| !row.kept) {
        progress("a slow or busy machine raises the counts of writes: confirm the growth with --baseline");
    }
    Ok(Report::new(rows))
}

async fn count(binary: &Path) -> anyhow::Result<Figures> {
    let cluster = Cluster::empty(binary)?;
    let mut member = cluster.next_member();
    member.wrapper = Counter::wrapper(cluster.root()).await?;
    member.flags.extend(paths::FLAGS.map(str::to_owned));
    member.up()?;
    member.ready(Duration::from_secs(300)).await?;
    let mut counter = Counter::new(&member, cluster.root())?;
    Box::pin(paths::run(&mut counter, &member.api()?)).await?;
    member.kill().await?;
    let counts = counter.into_counts();
    cluster.finish().await?;
    Ok(counts)
}

/// Returns a row for each path. A path without a record misses its target.
fn compare(record: &Figures, counts: &Figures) -> Vec<Row> {
    let row = |(path, count): (&String, &u64)| {
        let before = record.get(path).copied().unwrap_or(0);
        let bound = before + before * GROWTH_PERCENT_MAX / 100;
        Row::single(path, *count as f64, "instructions", Some(bound as f64))
    };
    counts.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_beyond_five_percent_and_an_unrecorded_path_miss_their_targets() {
        let figures = |rows: &[(&str, u64)]| rows.iter().map(|(path, count)| ((*path).to_owned(), *count)).collect();
        let record = figures(&[("a", 1_000), ("b", 1_000), ("c", 1_000)]);
        let rows = compare(&record, &figures(&[("a", 1_050), ("b", 1_051), ("c", 10), ("new", 1)]));
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| row.kept)),
            [true, false, true, false]
        );
    }
}
