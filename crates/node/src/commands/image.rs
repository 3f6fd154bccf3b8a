//! `engenho image`: import, pull, listing and removal of container images on this member.

use std::io::{IsTerminal, Write};

use engenho_admin::api::{BlobPeers, ImagePeers, ImageRequest, ImageRow};
use engenho_admin::{Client, Target};
use serde_json::json;

use super::print_json;
use crate::cli::{ImageCommand, Output, OutputFlag};
use crate::output::{CommandError, bytes, clean, print, table};

/// Number of digest digits shown in tables.
const ID_DIGITS: usize = 12;
/// Width of the progress bar, in columns.
const BAR_WIDTH: usize = 20;

/// Runs a subcommand of `image`.
pub async fn image(command: ImageCommand, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    match command {
        ImageCommand::List(output) => list(&client.images().await?, output),
        ImageCommand::Import(args) => {
            let mut requests = Vec::with_capacity(args.paths.len());
            for path in &args.paths {
                // The member has a different working directory, so the path must be absolute.
                let whole = std::fs::canonicalize(path).map_err(|error| {
                    CommandError::failed(
                        format!("failed to read {}: {error}", path.display()),
                        "pass the path of a `docker save` archive or an OCI image layout",
                    )
                })?;
                let request = match &args.tag {
                    Some(_) if args.paths.len() > 1 => {
                        return Err(CommandError::usage(
                            "--tag names one image",
                            "import one path at a time",
                        ));
                    }
                    Some(name) => ImageRequest::ImportAs(whole, name.to_string()),
                    None => ImageRequest::Import(whole),
                };
                requests.push((path.display().to_string(), request));
            }
            run_requests(&client, requests, args.output).await
        }
        ImageCommand::Peers(args) => peers(&client.image_peers(&args.name).await?, args.output),
        ImageCommand::Pull(args) => run_requests(&client, named(args.names, ImageRequest::Pull), args.output).await,
        ImageCommand::Rm(args) => run_requests(&client, named(args.names, ImageRequest::Remove), args.output).await,
    }
}

fn named(names: Vec<String>, request: fn(String) -> ImageRequest) -> Vec<(String, ImageRequest)> {
    names.into_iter().map(|name| (name.clone(), request(name))).collect()
}

/// Sends the requests in order, and prints the names of the affected images.
async fn run_requests(
    client: &Client,
    requests: Vec<(String, ImageRequest)>,
    output: OutputFlag,
) -> Result<(), CommandError> {
    let mut images = Vec::new();
    for (what, request) in requests {
        for name in with_progress(client, what, &request).await? {
            if output.output != Output::Json {
                print(&clean(&name))?;
            }
            images.push(name);
        }
    }
    match output.output {
        Output::Json => print_json(&json!({ "images": images })),
        _ => Ok(()),
    }
}

pub(super) async fn with_progress(
    client: &Client,
    what: String,
    request: &ImageRequest,
) -> Result<Vec<String>, CommandError> {
    let mut line = ProgressBar::new(what);
    let mut warnings = Vec::new();
    let done = client
        .image_work_with_warnings(
            request,
            &mut |bytes, bytes_done| line.show(bytes, bytes_done),
            &mut warnings,
        )
        .await;
    line.end();
    for warning in warnings {
        super::snapshot::note(&format!("warning: {}", clean(&warning)));
    }
    Ok(done?)
}

/// A transfer's progress bar, shown only on a terminal.
struct ProgressBar {
    what: String,
    is_shown: bool,
}

impl ProgressBar {
    fn new(what: String) -> Self {
        Self {
            what: clean(&what),
            is_shown: false,
        }
    }

    fn show(&mut self, whole: u64, done: u64) {
        if whole == 0 || !std::io::stderr().is_terminal() {
            return;
        }
        self.is_shown = true;
        let percent = done.min(whole).saturating_mul(100) / whole;
        let bar = "=".repeat(percent as usize * BAR_WIDTH / 100);
        let text = format!(
            "\r\x1b[K[{bar:<BAR_WIDTH$}] {percent:>3} % of {}  {}",
            bytes(whole),
            crate::output::clean(&self.what)
        );
        // Standard error may be closed.
        let _ = std::io::stderr().write_all(text.as_bytes());
    }

    fn end(&mut self) {
        if self.is_shown {
            let _ = std::io::stderr().write_all(b"\r\x1b[K");
        }
    }
}

fn list(images: &[ImageRow], output: OutputFlag) -> Result<(), CommandError> {
    if output.output == Output::Json {
        return print_json(&json!({ "images": images }));
    }
    let row = |image: &ImageRow, name: &str| vec![clean(name), digits(&image.id, output.output), bytes(image.bytes)];
    let rows = images.iter().flat_map(|image| {
        let names = if image.tags.is_empty() {
            &image.digests
        } else {
            &image.tags
        };
        match names.as_slice() {
            [] => vec![row(image, "-")],
            names => names.iter().map(|name| row(image, name)).collect(),
        }
    });
    print(&table(&["IMAGE", "ID", "SIZE"], rows.collect()))
}

/// Formats a digest for a table.
fn digits(digest: &str, output: Output) -> String {
    let digits = digest.rsplit(':').next().unwrap_or_default();
    clean(
        digits
            .get(..ID_DIGITS)
            .filter(|_| output != Output::Wide)
            .unwrap_or(digits),
    )
}

fn peers(peers: &ImagePeers, output: OutputFlag) -> Result<(), CommandError> {
    if output.output == Output::Json {
        return print_json(&json!(peers));
    }
    let row = |blob: &BlobPeers| {
        let member = |(name, has): (&String, &u64)| {
            if *has < blob.bytes {
                format!("{name} ({})", bytes(*has))
            } else {
                name.clone()
            }
        };
        let members: Vec<String> = blob.members.iter().map(member).collect();
        vec![
            digits(&blob.digest, output.output),
            bytes(blob.bytes),
            clean(&members.join(", ")),
        ]
    };
    print(&table(
        &["BLOB", "SIZE", "MEMBERS"],
        peers.blobs.iter().map(row).collect(),
    ))?;
    print(&format!(
        "\nSince startup: {} pulled from members, {} pulled from registries, {} already present, {} sent.",
        bytes(peers.bytes_from_peers),
        bytes(peers.bytes_from_registries),
        bytes(peers.bytes_local),
        bytes(peers.bytes_sent)
    ))?;
    if peers.verification_failures > 0 {
        print(&format!(
            "Failed verifications: {}. Distrusted members: [{}].",
            peers.verification_failures,
            clean(&peers.distrusted.join(", "))
        ))?;
    }
    Ok(())
}
