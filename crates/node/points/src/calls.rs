//! The admin calls of `engenho backup`.

use engenho_admin::{Reach, Route, call};
use serde::{Deserialize, Serialize};

use crate::Kit;

/// Returns the current kit, or `None` without the setting `backup`. The kit does not count as saved.
#[derive(Serialize, Deserialize)]
pub struct GetKit {}

call!(GetKit => Option<Kit>, Route::post("/v1/backup/kit", Reach::ClusterAdmin));
