//! `image`: images of containers on this machine.

use std::io::{IsTerminal, Write};
use std::path::Path;

use engenho_admin::Client;
use engenho_admin::api::{BlobPeers, ImagePeers, ImageRequest, ImageRow};
use serde_json::json;

use super::print_json;
use crate::cli::{ImageCommand, Output, OutputFlag};
use crate::output::{CommandError, bytes, clean, print, table};

/// Digits of an id that are shown.
const ID_DIGITS: usize = 12;
/// Columns of the bar of a transfer.
const BAR_WIDTH: usize = 20;

/// Does what was asked.
pub async fn image(command: ImageCommand, data_dir: &Path) -> Result<(), CommandError> {
    let client = Client::connect(data_dir).await?;
    match command {
        ImageCommand::List(output) => list(&client.images().await?, output),
        ImageCommand::Import(args) => {
            let mut requests = Vec::with_capacity(args.paths.len());
            for path in &args.paths {
                // The member has another working directory.
                let whole = std::fs::canonicalize(path).map_err(|error| {
                    CommandError::failed(
                        format!("{} cannot be read: {error}", path.display()),
                        "give an archive of `docker save`, or an OCI layout",
                    )
                })?;
                requests.push((path.display().to_string(), ImageRequest::Import(whole)));
            }
            work(&client, requests, args.output).await
        }
        ImageCommand::Peers(args) => peers(&client.image_peers(&args.name).await?, args.output),
        ImageCommand::Pull(args) => work(&client, named(args.names, ImageRequest::Pull), args.output).await,
        ImageCommand::Rm(args) => work(&client, named(args.names, ImageRequest::Remove), args.output).await,
    }
}

fn named(names: Vec<String>, request: fn(String) -> ImageRequest) -> Vec<(String, ImageRequest)> {
    names.into_iter().map(|name| (name.clone(), request(name))).collect()
}

/// Does one after the other, and prints the images that it was about.
async fn work(client: &Client, requests: Vec<(String, ImageRequest)>, output: OutputFlag) -> Result<(), CommandError> {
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
    let mut line = Line::new(what);
    let done = client
        .image_work(request, &mut |bytes, bytes_done| line.show(bytes, bytes_done))
        .await;
    line.end();
    Ok(done?)
}

/// A line on a terminal that says how far a transfer is.
struct Line {
    what: String,
    is_shown: bool,
}

impl Line {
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
        // Nobody may look any more.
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

/// A digest as tables show it.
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
        "\nSince its start this member got {} from members and {} from registries, had {} already, and sent {}.",
        bytes(peers.bytes_from_peers),
        bytes(peers.bytes_from_registries),
        bytes(peers.bytes_local),
        bytes(peers.bytes_sent)
    ))?;
    if peers.verification_failures > 0 {
        print(&format!(
            "Failed verifications: {}. Not asked any more: [{}].",
            peers.verification_failures,
            clean(&peers.distrusted.join(", "))
        ))?;
    }
    Ok(())
}
