//! The certificates and keys that kube-apiserver's flags name.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_apiconfig::file::read_text;
use engenho_apiserver::outbound::{ClientCertificate, ProxyCertificate};
use engenho_authn::{Issuer, TokenKeys};
use engenho_control::{Authority, AuthorityError};
use engenho_member::os::OsClock;
use engenho_pki::{ClusterCa, ServingNames};
use foundation::file;
use revoada_core::env::Clock as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::flags::Flags;

const GENERATED_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Reads and parses the file of a flag.
pub(super) fn load<T>(flag: &str, path: &Path, parse: impl FnOnce(String) -> Result<T>) -> Result<T> {
    let parsed = read_text(path).and_then(parse);
    parsed.with_context(|| format!("failed to load {}; check --{flag}", path.display()))
}

/// A PEM file of certificates.
#[derive(Default)]
pub(super) struct Bundle {
    pub pem: String,
    pub certificates: Vec<CertificateDer<'static>>,
}

impl Bundle {
    pub(crate) fn parse(text: String) -> Result<Self> {
        let certificates = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
        let certificates = certificates
            .ok()
            .filter(|all| !all.is_empty())
            .context("no valid PEM certificate")?;
        // Bundles are published, and the file may also have a private key.
        let mut pem = String::new();
        for certificate in &certificates {
            pem.push_str("-----BEGIN CERTIFICATE-----\n");
            for line in certificate.chunks(48) {
                pem.push_str(&data_encoding::BASE64.encode(line));
                pem.push('\n');
            }
            pem.push_str("-----END CERTIFICATE-----\n");
        }
        Ok(Self { pem, certificates })
    }

    /// Reads the file of a flag, if it is given.
    pub(crate) fn of(flags: &Flags, flag: &'static str) -> Result<Option<Self>> {
        flags.path(flag).map(|path| load(flag, &path, Self::parse)).transpose()
    }
}

/// A certificate chain with its key.
pub(super) struct KeyPair {
    pub certified: CertifiedKey,
    pub chain_pem: String,
    key_pem: String,
}

impl KeyPair {
    fn read([certificate_flag, key_flag]: [&str; 2], certificate: &Path, key: &Path) -> Result<Self> {
        let chain = load(certificate_flag, certificate, Bundle::parse)?;
        load(key_flag, key, |key_pem| {
            let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
                .ok()
                .context("no valid PEM private key")?;
            let provider = rustls::crypto::ring::default_provider();
            let certified = CertifiedKey::from_der(chain.certificates, key, &provider)?;
            let chain_pem = chain.pem;
            Ok(Self {
                certified,
                chain_pem,
                key_pem,
            })
        })
    }

    fn of(flags: &Flags, names: [&'static str; 2]) -> Result<Option<Self>> {
        match names.map(|name| flags.path(name)) {
            [Some(certificate), Some(key)] => Self::read(names, &certificate, &key).map(Some),
            [None, None] => Ok(None),
            _ => bail!("--{} and --{} work only together; pass both", names[0], names[1]),
        }
    }
}

/// Returns the serving certificate. As upstream does, creates one in `--cert-dir` if there is none.
pub(super) fn serving(flags: &Flags, address: std::net::IpAddr) -> Result<KeyPair> {
    let dir = flags.path("cert-dir");
    if let Some(given) = KeyPair::of(flags, ["tls-cert-file", "tls-private-key-file"])? {
        return Ok(given);
    }
    let dir = dir.context("there is no serving certificate; pass --cert-dir or --tls-cert-file")?;
    let (certificate, key) = (dir.join("apiserver.crt"), dir.join("apiserver.key"));
    if !certificate.exists() && !key.exists() {
        let names = ServingNames::api_server("cluster.local", &[address])?;
        let ca = ClusterCa::generate("envtest", OsClock.unix_ms())?;
        let issued = ca.issue_serving("kube-apiserver", &names, GENERATED_LIFETIME, OsClock.unix_ms())?;
        let chain = [issued.certificate_pem(), ca.certificate_pem()].concat();
        std::fs::create_dir_all(&dir)
            .and_then(|()| file::replace_volatile(&key, issued.key_pem().as_bytes(), file::PRIVATE))
            .and_then(|()| file::replace_volatile(&certificate, chain, file::PUBLIC))
            .with_context(|| format!("failed to write to {}; check --cert-dir", dir.display()))?;
    }
    KeyPair::read(["cert-dir"; 2], &certificate, &key)
}

/// Returns the issuer of service account tokens. Without flags, its key lasts as long as the process.
pub(super) fn issuer(flags: &Flags) -> Result<Issuer> {
    let flag = "service-account-signing-key-file";
    let mut keys = match flags.path(flag) {
        Some(path) => load(flag, &path, |text| Ok(TokenKeys::from_pem(text.as_bytes())?))?,
        None => TokenKeys::generate()?,
    };
    let flag = "service-account-key-file";
    for path in flags.all(flag) {
        keys = load(flag, Path::new(path), |text| Ok(keys.accepting_pem(text.as_bytes())?))?;
    }
    let mut issuer = Issuer::new(keys, engenho_member::keys::ISSUER);
    let names = flags.all("service-account-issuer");
    ensure!(
        names.iter().all(|name| !name.is_empty()),
        "--service-account-issuer is empty; pass a URL"
    );
    if !names.is_empty() {
        issuer.names = names.to_vec();
    }
    issuer.audiences = match flags.list("api-audiences") {
        none if none.is_empty() => issuer.names.clone(),
        given => given.into_iter().map(str::to_owned).collect(),
    };
    Ok(issuer)
}

/// The API server's own client certificates.
pub(super) struct ClientCertificates {
    proxy: Option<ClientCertificate>,
    kubelet: Option<ClientCertificate>,
}

impl ClientCertificates {
    pub(crate) fn of(flags: &Flags) -> Result<Arc<Self>> {
        let client = |pair: KeyPair| ClientCertificate {
            chain_pem: pair.chain_pem.into(),
            key_pem: pair.key_pem.into(),
        };
        Ok(Arc::new(Self {
            proxy: KeyPair::of(flags, ["proxy-client-cert-file", "proxy-client-key-file"])?.map(client),
            kubelet: KeyPair::of(flags, ["kubelet-client-certificate", "kubelet-client-key"])?.map(client),
        }))
    }
}

impl ProxyCertificate for ClientCertificates {
    fn current(&self) -> Option<ClientCertificate> {
        self.proxy.clone()
    }

    fn for_kubelets(&self) -> Option<ClientCertificate> {
        self.kubelet.clone()
    }
}

/// The CA that signs CertificateSigningRequests. envtest keeps the keys of its own CAs to itself.
pub(super) struct Signer(pub ClusterCa);

impl Authority for Signer {
    fn certificate(&self) -> Option<Vec<u8>> {
        Some(self.0.certificate().to_vec())
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorityError> {
        self.0.sign_message(message).map_err(|error| AuthorityError {
            reason: error.to_string(),
        })
    }
}
