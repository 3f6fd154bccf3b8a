//! Validation of the kinds in the `batch` group.

pub(crate) mod cron_job;
pub(crate) mod indexes;
pub(crate) mod job;
pub(crate) mod job_status;
pub(crate) mod policies;
mod time_zones;
