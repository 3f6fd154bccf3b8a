//! The calls of `engenho image` and `engenho binary`.

use engenho_images_api::{BinaryRow, ImagePeers, ImageRow};
use serde::{Deserialize, Serialize};

use crate::{Reach, Route, call};

/// The route of [`Client::image_work`](crate::Client::image_work). Its response is a stream.
pub const WORK: Route = Route::post("/v1/images", Reach::Member);

/// Lists the images on the member's host.
#[derive(Serialize, Deserialize)]
pub struct ListImages;

call!(ListImages => Vec<ImageRow>, Route::get("/v1/images", Reach::Member));

/// Returns the members that have the named image.
#[derive(Serialize, Deserialize)]
pub struct FindImagePeers(pub String);

call!(FindImagePeers => ImagePeers, Route::post("/v1/images/peers", Reach::Cluster));

/// Fails if the member has the last copy of the named image, and a workload needs it.
#[derive(Serialize, Deserialize)]
pub struct CheckImageRemoval(pub String);

call!(CheckImageRemoval => (), Route::post("/v1/images/removal", Reach::Member));

/// Lists the binaries that the reachable members run.
#[derive(Serialize, Deserialize)]
pub struct ListBinaries;

call!(ListBinaries => Vec<BinaryRow>, Route::get("/v1/binaries", Reach::Cluster));
