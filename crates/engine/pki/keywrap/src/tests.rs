//! Tests with key files and with a fake KMS plugin.

use std::sync::atomic::{AtomicU8, Ordering};

use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

use super::*;
use crate::kms::v2::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};
use crate::kms::v2::{DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse};

/// Fake plugin that encrypts by XOR with its key number. Decryption requires that number in the key ID and in an
/// annotation.
struct Plugin(Arc<AtomicU8>);

#[tonic::async_trait]
impl KeyManagementService for Plugin {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let key = self.0.load(Ordering::SeqCst);
        Ok(Response::new(StatusResponse {
            version: if key == 0 { "v1beta1" } else { "v2" }.into(),
            healthz: "ok".into(),
            key_id: key.to_string(),
        }))
    }

    async fn encrypt(&self, request: Request<EncryptRequest>) -> Result<Response<EncryptResponse>, Status> {
        let key = self.0.load(Ordering::SeqCst);
        Ok(Response::new(EncryptResponse {
            ciphertext: request.get_ref().plaintext.iter().map(|byte| byte ^ key).collect(),
            key_id: key.to_string(),
            annotations: [("key.example.com".to_owned(), vec![key])].into(),
        }))
    }

    async fn decrypt(&self, request: Request<DecryptRequest>) -> Result<Response<DecryptResponse>, Status> {
        let request = request.into_inner();
        let key = request.annotations["key.example.com"][0];
        assert_eq!(request.key_id, key.to_string());
        let plaintext = request.ciphertext.iter().map(|byte| byte ^ key).collect();
        Ok(Response::new(DecryptResponse { plaintext }))
    }
}

async fn open(file: &[u8], provider: &Provider) -> Result<Vec<u8>> {
    Ok(Envelope::parse(file).unwrap().open(provider).await?.0.to_vec())
}

#[tokio::test]
async fn kms_plugin_decrypts_files_after_key_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let (socket, number) = (dir.path().join("kms.sock"), Arc::new(AtomicU8::new(7)));
    let incoming = UnixListenerStream::new(tokio::net::UnixListener::bind(&socket).unwrap());
    let service = KeyManagementServiceServer::new(Plugin(Arc::clone(&number)));
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
    let provider: Provider = format!("kms:unix://{}", socket.display()).parse().unwrap();

    let key = DataKey::generate(&provider).await.unwrap();
    let file = key.wrap(b"the keys").unwrap();
    assert!(!key.is_stale().await.unwrap());
    number.store(8, Ordering::SeqCst);
    assert!(key.is_stale().await.unwrap());
    assert_eq!(open(&file, &provider).await.unwrap(), b"the keys");
    number.store(0, Ordering::SeqCst);
    assert!(open(&file, &provider).await.unwrap_err().to_string().contains("KMS v2"));
}

#[tokio::test]
async fn key_file_ignores_bom_and_trailing_newline() {
    let dir = tempfile::tempdir().unwrap();
    let (path, text) = (dir.path().join("key"), "0123456789abcdef".repeat(2));
    let provider = Provider::File(path.clone());
    std::fs::write(&path, &text).unwrap();
    let file = DataKey::generate(&provider).await.unwrap().wrap(b"the keys").unwrap();
    for saved in [
        format!("{text}\n"),
        foundation::text::as_saved_on_windows(&format!("{text}\n")),
    ] {
        std::fs::write(&path, saved).unwrap();
        assert_eq!(open(&file, &provider).await.unwrap(), b"the keys");
    }
    for (saved, want) in [
        ("x".repeat(32), "another key"),
        (" ".repeat(40), "random bytes"),
        ("x".repeat(5000), "random bytes"),
    ] {
        std::fs::write(&path, saved).unwrap();
        assert!(open(&file, &provider).await.unwrap_err().to_string().contains(want));
    }
}

#[test]
fn provider_parses_valid_forms_and_rejects_others() {
    for text in ["file:/etc/key", "credential:key", "kms:/run/kms.sock"] {
        assert_eq!(text.parse::<Provider>().unwrap().to_string(), text);
    }
    for text in [
        "",
        "/etc/key",
        "file:key",
        "credential:../key",
        "credential:",
        "vault:/x",
    ] {
        assert!(text.parse::<Provider>().is_err(), "{text}");
    }
}
