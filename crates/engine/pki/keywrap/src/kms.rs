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
    #![allow(unreachable_pub)]
    tonic::include_proto!("v2");
}

/// Timeout of one gRPC call.
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// Time to wait for a plugin to become healthy, since it may start at the same time as engenho.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum size of a response. Larger than upstream's limits on its fields.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// Connection to a plugin that has reported itself healthy.
pub(crate) struct Plugin {
    client: KeyManagementServiceClient<Channel>,
    socket: PathBuf,
    /// ID of the plugin's current key encryption key.
    pub key_id: String,
}

impl Plugin {
    pub(crate) async fn connect(socket: &Path) -> Result<Self> {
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
                Err(status) => format!("failed the KMS v2 Status call: {}", status.message()),
            };
            if started.elapsed() >= STARTUP_TIMEOUT {
                bail!("the KMS plugin at {} {fault}", socket.display());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        ensure!(
            matches!(status.version.as_str(), "v2" | "v2beta1") && !status.key_id.is_empty(),
            "the KMS plugin at {} reports version {:?} and key {:?}: a KMS v2 plugin is required",
            socket.display(),
            status.version,
            status.key_id
        );
        let key_id = status.key_id;
        Ok(Self { client, socket, key_id })
    }

    pub(crate) async fn encrypt(mut self, plaintext: &[u8]) -> Result<EncryptResponse> {
        let (plaintext, uid) = (plaintext.to_vec(), uid());
        let response = self.client.encrypt(EncryptRequest { plaintext, uid }).await;
        Ok(response.map_err(|status| self.failed("encrypt", &status))?.into_inner())
    }

    pub(crate) async fn decrypt(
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
