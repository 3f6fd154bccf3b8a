//! `cargo xtask diff`: differential test of the API against a live kube-apiserver.
//!
//! Both servers get the same requests. Status codes, responses, stored objects and watch events ([`watch`]) must be
//! equal, except for values that a server assigns ([`normalize`]) and the differences listed in `xtask/diff/known.yaml`.
//! engenho runs only the controllers that upstream has inside kube-apiserver.
//! Requests are generated ([`case`]) or read from manifests ([`manifests`]).

mod admission;
mod case;
mod compare;
pub mod corpus;
mod generate;
mod manifests;
mod mutate;
mod normalize;
mod patch;
mod report;
mod resources;
mod schema;
mod servers;
mod session;
mod users;
mod watch;
mod webhook;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::ensure;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use case::{Subject, Variation};
use corpus::Corpus;
use report::Report;
use resources::Resource;
use schema::Schemas;
use servers::Servers;
use webhook::Webhooks;

/// Number of kinds tested concurrently. The cases of one kind run in order.
const CONCURRENCY: usize = 4;

/// Arguments of `diff`.
#[derive(clap::Args)]
pub struct Args {
    /// engenho binary to test [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// kube-apiserver binary to compare with; engenho runs at its version
    #[arg(long, value_name = "FILE", env = "ENGENHO_KUBE_APISERVER")]
    kube_apiserver: PathBuf,
    /// etcd binary for kube-apiserver
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    etcd: PathBuf,
    /// Seed of the request generator
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Minimum number of writes to generate [default: 2000, or 0 with --manifests]
    #[arg(long, value_name = "N")]
    requests: Option<usize>,
    /// Test only this kind, such as `Pod` or `autoscaling/v1/HorizontalPodAutoscaler`; repeatable
    #[arg(long)]
    kind: Vec<String>,
    /// Run only the cases that vary this; repeatable [default: all, or `fields` with --manifests or --case]
    #[arg(long, value_name = "WHAT")]
    vary: Vec<Variation>,
    /// Replay only this case of the kind
    #[arg(long, value_name = "N", requires = "kind")]
    case: Option<usize>,
    /// Apply the YAML and JSON files under this directory; with --requests, also generate instances of their CRDs
    #[arg(long, value_name = "DIR")]
    manifests: Option<PathBuf>,
    /// Also compare error messages and warnings
    #[arg(long)]
    messages: bool,
    /// Write each difference and the writes that led to it to this file, as JSON lines
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// State shared by all cases of a run.
struct Run {
    args: Args,
    corpus: Corpus,
    servers: Servers,
    webhooks: Webhooks,
    report: Report,
}

impl Run {
    /// Returns the command that repeats this run's setup, followed by `flags`.
    fn replay(&self, flags: &str) -> String {
        let manifests = self
            .args
            .manifests
            .iter()
            .map(|folder| format!(" --manifests {}", folder.display()));
        let messages = if self.args.messages { " --messages" } else { "" };
        format!("cargo xtask diff{}{messages} {flags}", manifests.collect::<String>())
    }

    /// Returns whether `--vary` selects the variation.
    fn varies(&self, variation: Variation) -> bool {
        let Args {
            vary, manifests, case, ..
        } = &self.args;
        match vary.is_empty() {
            true => variation == Variation::Fields || (manifests.is_none() && case.is_none()),
            false => vary.contains(&variation),
        }
    }

    /// Returns whether `--kind` selects the resource.
    fn selects(&self, resource: &Resource) -> bool {
        let kinds = &self.args.kind;
        kinds.is_empty()
            || kinds
                .iter()
                .any(|kind| *kind == resource.kind || *kind == resource.id())
    }
}

/// Starts both servers, sends the requests and prints the differences. Fails if one of them is not a known difference.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let report = Report::load()?;
    let documents = args.manifests.as_deref().map(manifests::read).transpose()?;
    let binary = crate::binary::given_or_built(args.binary.as_deref(), "dev")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let servers = Box::pin(Servers::start(&binary, &args.kube_apiserver, &args.etcd)).await?;
        let run = Run {
            args,
            corpus,
            servers,
            webhooks: Webhooks::start().await?,
            report,
        };
        let started = Instant::now();
        let sent = Box::pin(send_all(&run, documents)).await;
        let verdict = run.report.print(started.elapsed());
        if let Some(path) = &run.args.report {
            run.report.write(path)?;
        }
        sent?;
        run.servers.stop().await?;
        verdict?;
        println!("diff: no differences other than known ones");
        Ok(())
    })
}

async fn send_all(run: &Run, documents: Option<Vec<manifests::Document>>) -> anyhow::Result<()> {
    let (samples, resources, requests) = match documents {
        Some(documents) => {
            let custom = manifests::apply(run, &documents).await?;
            let samples = documents.into_iter().map(|document| document.object).collect();
            (samples, custom, run.args.requests.unwrap_or(0))
        }
        None => {
            manifests::install(run, &run.corpus.fixtures).await?;
            let resources = resources::discover(run.servers.upstream()).await?;
            for resource in &resources {
                let is_covered = run.corpus.samples.iter().any(|sample| resource.holds(sample));
                ensure!(is_covered, "xtask/diff/samples.yaml has no sample of {}", resource.id());
            }
            (run.corpus.samples.clone(), resources, run.args.requests.unwrap_or(2000))
        }
    };
    if requests == 0 && run.args.case.is_none() {
        return Ok(());
    }
    generate(run, &resources, &samples, requests).await
}

/// Runs the selected variations, one after the other, on the selected resources.
async fn generate(run: &Run, resources: &[Resource], samples: &[Value], requests: usize) -> anyhow::Result<()> {
    let selected: Vec<&Resource> = resources.iter().filter(|resource| run.selects(resource)).collect();
    ensure!(
        !selected.is_empty(),
        "no writable kind matches --kind {}",
        run.args.kind.join(", ")
    );
    let versions = |of: &Resource| -> Vec<&Resource> {
        let is_same_kind = |other: &&Resource| other.group == of.group && other.kind == of.kind;
        resources.iter().filter(is_same_kind).collect()
    };
    let needed: Vec<&Resource> = selected.iter().flat_map(|resource| versions(resource)).collect();
    let schemas = Schemas::download(run.servers.upstream(), &needed).await?;
    let mut subjects = Vec::new();
    for resource in selected {
        let subject = Subject::new(run, resource, versions(resource), &schemas, samples)?;
        if resource.namespaced {
            manifests::ensure_namespace(run, &subject.namespace).await?;
        }
        subjects.push(subject);
    }
    let mut shares = Variation::SHARES.to_vec();
    shares.retain(|(variation, _)| run.varies(*variation) && subjects.iter().any(|subject| subject.has(*variation)));
    ensure!(
        !shares.is_empty(),
        "no selected CRD has several versions; change --kind or --vary"
    );
    let total: usize = shares.iter().map(|(_, share)| share).sum();
    for (variation, share) in shares {
        if variation == Variation::Admission {
            Box::pin(admission::install(run)).await?;
        }
        run_cases(run, &subjects, variation, (requests * share).div_ceil(total)).await?;
    }
    Ok(())
}

/// Runs at least one case for each subject. Requests are divided in proportion to the number of samples.
async fn run_cases(run: &Run, subjects: &[Subject<'_>], variation: Variation, requests: usize) -> anyhow::Result<()> {
    let subjects: Vec<_> = subjects.iter().filter(|subject| subject.has(variation)).collect();
    let total: usize = subjects.iter().map(|subject| subject.weight()).sum();
    let kinds = subjects.iter().map(|subject| {
        Box::pin(async move {
            if let Some(number) = run.args.case {
                return subject.run_case(variation, number).await.map(drop);
            }
            let share = (requests * subject.weight()).div_ceil(total);
            let (mut sent, mut number) = (0, 0);
            while sent < share {
                sent += subject.run_case(variation, number).await?;
                number += 1;
            }
            Ok(())
        })
    });
    stream::iter(kinds).buffer_unordered(CONCURRENCY).try_collect().await
}
