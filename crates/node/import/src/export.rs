//! Export of a cluster to a directory of manifests.

use std::fs::{self, DirBuilder};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::Context;
use engenho_client::KubeContext;
use engenho_import_plan::{Decision, Export, Report};
use engenho_import_volumes::{Progress, prepare_export};
use foundation::failure::refused;
use foundation::file::{self, Staged};
use futures_util::future::LocalBoxFuture;

use crate::meter::Meter;
use crate::reader::Reader;

/// The folder that holds the files until all are written. `kubectl apply -f` does not enter it.
const INCOMPLETE: &str = "incomplete";

/// Writes the cluster's objects into a new or empty directory. Only their owner can read the files.
pub fn export<'a>(
    cluster: &'a KubeContext,
    out: &'a Path,
    progress: Progress<'a>,
) -> LocalBoxFuture<'a, anyhow::Result<Report>> {
    Box::pin(async move {
        if fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(refused(format!(
                "{} is not empty: pass a new or empty directory to --out",
                out.display()
            )));
        }
        let reader = Reader::open(cluster).await?;
        let rules = Export::new(reader.survey(reader.discover().await?).await?);
        reader.check_access(rules.resources()).await?;
        let staging = out.join(INCOMPLETE);
        create_private(out)
            .and_then(|()| DirBuilder::new().mode(0o700).create(&staging))
            .with_context(|| unwritable(out))?;
        let report = write_files(&reader, &rules, &staging, Meter::new(progress))
            .await
            .inspect_err(|_| {
                // The first error is the one to report.
                let _ = fs::remove_dir_all(&staging);
            })?;
        publish(&staging, out).with_context(|| unwritable(out))?;
        Ok(report)
    })
}

async fn write_files(
    reader: &Reader,
    rules: &Export,
    directory: &Path,
    mut meter: Meter<'_>,
) -> anyhow::Result<Report> {
    let (mut report, mut count) = (rules.report(), 0_u64);
    for resource in rules.resources() {
        let path = directory.join(format!("{}.yaml", rules.file_name(resource)));
        let (mut list, mut output) = (reader.list(resource, None), None);
        while let Some(mut object) = list.next().await? {
            prepare_export(&mut object);
            if matches!(rules.decide(resource, &mut object, &mut report), Decision::Skip(_)) {
                continue;
            }
            let output = match &mut output {
                Some(output) => output,
                None => output.insert(create_file(&path).with_context(|| unwritable(&path))?),
            };
            write!(output, "---\n{}", engenho_yaml::encode(&object)).with_context(|| unwritable(&path))?;
            count += 1;
            meter.tick(format_args!("exported {count} objects"));
        }
        if let Some(output) = output {
            let flushed = output.into_inner().map_err(io::Error::from);
            flushed.and_then(Staged::commit).with_context(|| unwritable(&path))?;
        }
    }
    Ok(report)
}

fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn create_file(path: &Path) -> io::Result<BufWriter<Staged>> {
    path.parent().map_or(Ok(()), create_private)?;
    Staged::create(path, 0o600).map(BufWriter::new)
}

fn publish(staging: &Path, out: &Path) -> io::Result<()> {
    for entry in fs::read_dir(staging)?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), out.join(entry.file_name()))?;
    }
    fs::remove_dir(staging)?;
    file::sync_directory(out)
}

fn unwritable(path: &Path) -> String {
    format!("failed to write to {}", path.display())
}
