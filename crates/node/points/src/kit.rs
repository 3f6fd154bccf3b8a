//! The kit: the file with everything that opens a cluster's recovery points.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use engenho_backup::{Passphrase, Passphrases};
use engenho_s3::variables;
use engenho_volume_backup::RepositoryConfig;
use foundation::failure::refused;
use foundation::versioned::{self, Format};
use foundation::{file, input, text};
use serde::{Deserialize, Serialize};

const FORMAT: Format = Format { version: 1 };
/// It has room for a host's whole bundle of CA certificates.
const FILE_BYTES_MAX: u64 = 2 * input::MIB;
pub(crate) const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
const NOTE: &str = "Opens all backups of this cluster. Keep it secret, and off the cluster's machines.";

/// The destination of a cluster's backups, and their secrets. It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kit {
    /// ID of the cluster, in hexadecimal.
    pub cluster_id: String,
    /// A directory, or `s3://BUCKET/FOLDER`.
    pub destination: String,
    /// `None` for a directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Access>,
    /// ID of the restic repository.
    pub repository_id: String,
    /// Passphrase of the restic repository.
    pub passphrase: String,
    /// Passphrases of the cluster's state, newest first.
    pub snapshot_passphrases: Vec<String>,
}

/// The S3 server of a destination, and its credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct S3Access {
    /// The setting `s3-endpoint`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The setting `s3-region`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The `AWS_*` variables, without `AWS_CA_BUNDLE`.
    pub variables: BTreeMap<String, String>,
    /// Additional CA certificates, in PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_bundle: Option<String>,
}

/// The stored form, which tells a reader what the file is.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Noted<'a> {
    version: u64,
    engenho_kit: &'static str,
    #[serde(flatten)]
    kit: &'a Kit,
}

impl S3Access {
    /// Resolves the variables as a member does: those of the file, and else those of the environment.
    fn of(config: &RepositoryConfig, credentials_file: Option<&Path>) -> Result<Self> {
        let mut all = credentials_file.map_or_else(variables::of_environment, variables::read)?;
        for (name, source) in [
            ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL"),
            ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"),
            ("AWS_REGION", "AWS_REGION"),
            ("AWS_DEFAULT_REGION", "AWS_DEFAULT_REGION"),
            (CA_BUNDLE, CA_BUNDLE),
        ] {
            if let Some(value) = std::env::var(source).ok().filter(|value| !value.trim().is_empty()) {
                all.entry(name.to_owned()).or_insert_with(|| value.trim().to_owned());
            }
        }
        // The S3 client also goes on without a bundle that it cannot read.
        let read = |path: String| input::read_to_string(path, FILE_BYTES_MAX / 2).ok();
        let endpoint = config.s3_endpoint.as_ref().or(all.get("AWS_ENDPOINT_URL"));
        let uses_tls = endpoint.is_none_or(|url| !url.starts_with("http://"));
        Ok(Self {
            endpoint: config.s3_endpoint.clone(),
            region: config.s3_region.clone(),
            ca_bundle: all.remove(CA_BUNDLE).filter(|_| uses_tls).and_then(read),
            variables: all,
        })
    }
}

impl Kit {
    /// Returns the part of a kit that follows from a control member's settings: it has no IDs and no snapshot
    /// passphrases. Blocks.
    pub fn of_settings(config: &RepositoryConfig, credentials_file: Option<&Path>) -> Result<Self> {
        let is_s3 = config.location.starts_with("s3://");
        Ok(Self {
            destination: config.location.clone(),
            s3: is_s3.then(|| S3Access::of(config, credentials_file)).transpose()?,
            passphrase: Passphrase::read(&config.passphrase_file)?.text().trim().to_owned(),
            ..Self::default()
        })
    }

    /// Returns the destination with its S3 endpoint.
    pub fn address(&self) -> String {
        let endpoint = self.s3.as_ref().and_then(|s3| {
            let of_file = s3.variables.get("AWS_ENDPOINT_URL");
            s3.endpoint.as_ref().or(of_file)
        });
        let location = self.destination.trim_end_matches('/');
        match endpoint {
            Some(endpoint) => format!("{location} at {}", endpoint.trim_end_matches('/')),
            None => location.to_owned(),
        }
    }

    /// Reads a file, also one that an editor has saved on Windows. Blocks.
    pub fn read(path: &Path) -> Result<Self> {
        let raw = input::read(path, FILE_BYTES_MAX);
        let raw = raw.with_context(|| format!("failed to read the kit {}", path.display()))?;
        Self::parse(&raw, path)
    }

    fn parse(raw: &[u8], path: &Path) -> Result<Self> {
        // The parser's own error could quote a secret.
        let invalid = |place: String| {
            anyhow!(
                "{} is not a kit, or is damaged{place}: use a file written by `engenho backup kit --out FILE`",
                path.display()
            )
        };
        let text = text::decode(raw).map_err(|_| invalid(String::new()))?;
        match FORMAT.decode::<Self>(path, text.trim_start_matches('\u{feff}').as_bytes()) {
            Ok(kit) if kit.snapshot_passphrases.is_empty() => Err(invalid(String::new())),
            Ok(kit) => Ok(kit),
            Err(versioned::Error::Damaged { cause, .. }) => Err(invalid(format!(" in line {}", cause.line()))),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the content of the file.
    pub fn to_text(&self) -> Result<String> {
        let noted = Noted {
            version: FORMAT.version,
            engenho_kit: NOTE,
            kit: self,
        };
        Ok(serde_json::to_string_pretty(&noted)? + "\n")
    }

    /// Writes a file with mode 0600. It replaces only an empty file, or a kit that opens nothing more than this one. Blocks.
    pub fn write(&self, path: &Path) -> Result<()> {
        let failed = || format!("failed to write the kit {}", path.display());
        let target = file::resolve(path).with_context(failed)?;
        match target.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(failed),
            Ok(found) if !found.is_file() => bail!("{} is not a regular file: name a new file", path.display()),
            Ok(found) if found.len() == 0 => {}
            Ok(_) if Self::read(&target).is_ok_and(|earlier| self.supersedes(&earlier)) => {}
            Ok(_) => {
                return Err(refused(format!(
                    "{} exists, and is not an earlier kit of the same backups: choose another name",
                    path.display()
                )));
            }
        }
        file::replace(&target, self.to_text()?, file::PRIVATE).with_context(failed)
    }

    fn supersedes(&self, earlier: &Self) -> bool {
        let mut passphrases = earlier.snapshot_passphrases.iter();
        self.cluster_id == earlier.cluster_id
            && self.repository_id == earlier.repository_id
            && passphrases.all(|passphrase| self.snapshot_passphrases.contains(passphrase))
    }

    /// Returns the passphrases that decrypt the state of a point.
    pub fn passphrases(&self) -> Passphrases {
        let mut all = self.snapshot_passphrases.iter().cloned().map(Passphrase::new);
        let mut passphrases = Passphrases::from(all.next().unwrap_or_else(|| Passphrase::new(String::new())));
        passphrases.extend(all);
        passphrases
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const FIXTURE: &str = include_str!("../fixtures/kit-1.json");

    pub(crate) fn kit() -> Kit {
        Kit::parse(FIXTURE.as_bytes(), Path::new("kit")).unwrap()
    }

    #[test]
    fn stored_kit_is_read_in_full_also_as_saved_on_windows() {
        assert_eq!(kit().to_text().unwrap(), FIXTURE);
        let saved = text::as_saved_on_windows(FIXTURE);
        let utf16 = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
        for raw in [saved.as_bytes(), &utf16] {
            assert!(Kit::parse(raw, Path::new("kit")).unwrap() == kit());
        }
    }

    #[test]
    fn write_replaces_only_a_kit_that_opens_nothing_more() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kit");
        kit().write(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let mut rotated = kit();
        rotated.snapshot_passphrases.insert(0, "new".to_owned());
        rotated.write(&path).unwrap();
        let moved = Kit {
            repository_id: "other".to_owned(),
            ..rotated.clone()
        };
        assert!(kit().write(&path).is_err() && moved.write(&path).is_err());
        assert!(Kit::read(&path).unwrap() == rotated);

        std::fs::write(&path, "notes").unwrap();
        assert!(kit().write(&path).is_err() && kit().write(dir.path()).is_err());
        assert_eq!(foundation::input::read(&path, 64).unwrap(), b"notes");
    }

    #[test]
    fn error_quotes_no_value() {
        let broken = FIXTURE.replace("\"variables\": {", "\"variables\": \"hunter2\", \"other\": {");
        let error = Kit::parse(broken.as_bytes(), Path::new("kit")).err().unwrap();
        let error = format!("{error:#}");
        assert!(error.contains("in line 9") && !error.contains("hunter2"), "{error}");
    }

    proptest::proptest! {
        #[test]
        fn truncated_kit_is_refused_and_any_passphrase_is_kept(end in 0..FIXTURE.len() - 1, passphrase in ".*") {
            proptest::prop_assert!(Kit::parse(&FIXTURE.as_bytes()[..end], Path::new("kit")).is_err());
            let kit = Kit { passphrase, ..kit() };
            let saved = text::as_saved_on_windows(&kit.to_text().unwrap());
            proptest::prop_assert!(Kit::parse(saved.as_bytes(), Path::new("kit")).unwrap() == kit);
        }
    }
}
