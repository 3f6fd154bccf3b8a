//! Client of a KMS v2 plugin.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint, Uri};

use self::v2::key_management_service_client::KeyManagementServiceClient;
use self::v2::{DecryptRequest, EncryptRequest, EncryptResponse, StatusRequest};

pub(crate) mod v2 {
    tonic::include_proto!("v2");
}

/// Deadline of one call.
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// How long a plugin that starts beside engenho may take to become healthy.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
/// Bound of a response, above upstream's bounds on its fields.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// A plugin that has reported good health.
pub(crate) struct Plugin {
    client: KeyManagementServiceClient<Channel>,
    socket: PathBuf,
    /// The key that it encrypts with.
    pub key_id: String,
}

impl Plugin {
    pub async fn connect(socket: &Path) -> Result<Self> {
        let (socket, path) = (socket.to_owned(), socket.to_owned());
        let connector = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://localhost").timeout(CALL_DEADLINE);
        let client = KeyManagementServiceClient::new(endpoint.connect_with_connector_lazy(connector));
        let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
        let started = Instant::now();
        let status = loop {
            let fault = match client.status(StatusRequest {}).await.map(tonic::Response::into_inner) {
                Ok(status) if status.healthz == "ok" => break status,
                Ok(status) => format!("is not healthy: {}", status.healthz),
                Err(status) => format!("does not answer Status of KMS v2: {}", status.message()),
            };
            if started.elapsed() >= PATIENCE {
                bail!("the KMS plugin at {} {fault}", socket.display());
            }
            tokio::time::sleep(PAUSE).await;
        };
        ensure!(
            matches!(status.version.as_str(), "v2" | "v2beta1") && !status.key_id.is_empty(),
            "the KMS plugin at {} reports version {:?} and key {:?}: it must be a plugin for KMS v2",
            socket.display(),
            status.version,
            status.key_id
        );
        let key_id = status.key_id;
        Ok(Self { client, socket, key_id })
    }

    pub async fn encrypt(mut self, plaintext: &[u8]) -> Result<EncryptResponse> {
        let (plaintext, uid) = (plaintext.to_vec(), uid());
        let response = self.client.encrypt(EncryptRequest { plaintext, uid }).await;
        Ok(response.map_err(|status| self.failed("encrypt", &status))?.into_inner())
    }

    pub async fn decrypt(
        mut self,
        ciphertext: Vec<u8>,
        key_id: String,
        annotations: BTreeMap<String, Vec<u8>>,
    ) -> Result<Vec<u8>> {
        let request = DecryptRequest {
            ciphertext,
            uid: uid(),
            key_id,
            annotations,
        };
        let response = self.client.decrypt(request).await;
        Ok(response
            .map_err(|status| self.failed("decrypt", &status))?
            .into_inner()
            .plaintext)
    }

    fn failed(&self, verb: &str, status: &tonic::Status) -> anyhow::Error {
        anyhow!(
            "the KMS plugin at {} failed to {verb}: {}",
            self.socket.display(),
            status.message()
        )
    }
}

fn uid() -> String {
    format!("engenho-{:016x}", getrandom::u64().unwrap_or_default())
}
