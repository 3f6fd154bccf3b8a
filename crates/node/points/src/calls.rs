//! The admin calls of `engenho backup`. A control member without a replica forwards them to one.

use engenho_admin::{Reach, Route, Timeout, call};
use serde::{Deserialize, Serialize};

pub use crate::state::Fingerprint;
use crate::{Catalog, Kit, Point, Summary};

/// Returns the current kit, or `None` without the setting `backup`. The kit does not count as saved.
#[derive(Serialize, Deserialize)]
pub struct GetKit {}

call!(GetKit => Option<Kit>, Route::post("/v1/backup/kit", Reach::ClusterAdmin));

/// Records that an administrator has saved the kit with this fingerprint.
#[derive(Serialize, Deserialize)]
pub struct ConfirmKit(pub Fingerprint);

call!(ConfirmKit => (), Route::post("/v1/backup/kit/saved", Reach::ClusterAdmin));

/// Requests a recovery point. Returns the number of the round that makes it.
#[derive(Serialize, Deserialize)]
pub struct RequestPoint {}

call!(RequestPoint => u64, Route::post("/v1/backup/rounds", Reach::Cluster));

/// Returns the state of the rounds.
#[derive(Serialize, Deserialize)]
pub struct GetProgress;

call!(GetProgress => Progress, Route::get("/v1/backup/rounds", Reach::Cluster));

/// The state of the rounds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The number of the running round, and the step for which it waits.
    pub running: Option<(u64, String)>,
    /// The number of the last round that has ended, with its point's ID or its error.
    pub ended: Option<(u64, Result<String, String>)>,
}

/// Lists the recovery points.
#[derive(Serialize, Deserialize)]
pub struct ListPoints;

call!(ListPoints => Catalog, Route::get("/v1/backup/points", Reach::Cluster).timeout(Timeout::Change));

/// Reads the recovery point whose ID begins with this text.
#[derive(Serialize, Deserialize)]
pub struct ReadPoint(pub String);

call!(ReadPoint => Point, Route::post("/v1/backup/point", Reach::Cluster));

/// Deletes a recovery point.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ForgetPoint {
    /// The beginning of its ID.
    pub id: String,
    /// True if it may be the last point, or the last complete one.
    pub allow_last: bool,
}

call!(ForgetPoint => Summary, Route::post("/v1/backup/forget", Reach::ClusterAdmin));

/// Lets this cluster write to a destination that it would refuse.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AdoptDestination {
    /// Takes the repository from another epoch.
    pub take_over: bool,
    /// Accepts another repository than before, and creates one if there is none.
    pub new_repository: bool,
}

call!(AdoptDestination => (), Route::post("/v1/backup/adopt", Reach::ClusterAdmin));
