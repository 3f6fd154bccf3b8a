//! The calls of `engenho chain` and `engenho compliance`.

use engenho_tameshi::Attachments;
use revoada_core::chain::Bundle;
use serde::{Deserialize, Serialize};

use crate::{Call, Reach, Route, Timeout, call};

/// Returns the chain with its seals and a signed checkpoint.
pub struct GetChain;

// A bundle has its own strict, size-limited codec.
impl Call for GetChain {
    const ROUTE: Route = Route::get("/v1/chain", Reach::Cluster);
    type Reply = Bundle;

    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn decode(_: &[u8]) -> serde_json::Result<Self> {
        Ok(Self)
    }

    fn encode_reply(bundle: &Bundle) -> serde_json::Result<Vec<u8>> {
        bundle.to_json().map(Vec::from).map_err(serde::ser::Error::custom)
    }

    fn decode_reply(body: &[u8]) -> serde_json::Result<Bundle> {
        Bundle::from_json(body).map_err(serde::de::Error::custom)
    }
}

/// Returns the evidence to attach to an exported chain, without receipts.
#[derive(Serialize, Deserialize)]
pub struct GetAttachments;

call!(GetAttachments => Attachments, Route::get("/v1/chain/attachments", Reach::Cluster));

/// Returns the attachments with the receipts that the selector names. It may append a block.
#[derive(Serialize, Deserialize)]
pub struct IssueReceipts(pub String);

call!(IssueReceipts => Attachments, Route::post("/v1/receipts", Reach::Cluster));

/// Runs a compliance scan.
#[derive(Serialize, Deserialize)]
pub struct ScanCompliance;

call!(ScanCompliance => engenho_kensa::Report, Route::get("/v1/compliance", Reach::Cluster).timeout(Timeout::Change));
