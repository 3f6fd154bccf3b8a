//! The leader's controllers for traffic from outside the cluster: Gateway API, Ingress, virtual IPs and ACME.
//!
//! They compute one configuration for all members, and publish it in a [`Feed`].
//!
//! | part | path |
//! |---|---|
//! | the list of controllers | `controllers.rs` |
//! | the CRDs and classes of a new cluster | `install/` |
//! | Gateway API's objects, with the fields that are read | `api/` |
//! | configuration and statuses from those objects, without I/O | `translate/` |
//! | the loop around that, and its view of the cluster | `planner.rs`, `cluster.rs` |
//! | the same configuration from a replica, without a leader | `stored.rs` |
//! | the stored owners of host names | `host_records.rs` |
//! | the rules without a host that a tenant may have | `hostless.rs` |
//! | the grants of an upgrade or an import | `missing_grants.rs` |
//! | status updates | `status.rs` |
//! | addresses from the pool, and their holders | `addresses/` |
//! | the addresses that a tenant's Service may have | `addresses/admission/` |
//! | ACME certificates | `acme/` |

mod acme;
mod addresses;
mod api;
mod cluster;
mod controllers;
mod endpoint_slices;
mod feed;
mod guards;
mod host;
mod host_records;
mod hostless;
mod install;
mod member_report;
mod missing_grants;
mod names;
mod order;
mod planner;
mod status;
mod stored;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod translate;
mod trigger;

pub use engenho_endpoints::{ADDRESS_SETTINGS, POOL_KEY};

pub use self::addresses::admission::ServiceAddresses;
pub use self::addresses::pool::{Pool, PoolError};
pub use self::addresses::{ADDRESS_ANNOTATION, API_VIP_KEY};
pub use self::controllers::{Options, add};
pub use self::feed::{Feed, Poll, Reply};
pub use self::host::{Health, Host};
pub use self::hostless::HostlessRules;
pub use self::member_report::{MemberReport, MemberReports};
pub use self::missing_grants::missing_grants;
pub use self::stored::{StoredRoutes, StoredSetup};
pub use self::translate::annotations::check_annotations;
pub use self::translate::attachments::WEB_PORTS;
