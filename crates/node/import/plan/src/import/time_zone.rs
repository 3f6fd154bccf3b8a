//! The time zone of CronJobs that name none. It is the controller manager's in the source, and UTC here.

use engenho_apimachinery::cron::{self, Rule};
use engenho_apimachinery::json::{at, text};
use serde_json::Value;

use super::Plan;
use crate::decision::{Edit, Reason, reason};
use crate::distribution::Distribution::{K0s, K3s, MicroK8s};
use crate::object::is_in;
use crate::settings::PodZone;
use crate::survey::Survey;

const ZONE_SET: Reason = reason("time-zone", "it gets the source's time zone");
const UTC: &str = "UTC UCT GMT Zulu Universal Etc/UTC Etc/UCT Etc/GMT Etc/Zulu Etc/Universal";

/// The source's time zone, as far as it is known.
enum Zone<'a> {
    /// The user or the source names it.
    Stated(&'a str),
    /// The source's control plane runs on this machine, which has it.
    OfHost(&'a str),
    Unknown,
}

fn of_source(survey: &Survey) -> Zone<'_> {
    let inputs = &survey.inputs;
    match (&inputs.time_zone, &survey.settings.pod_zone) {
        (Some(zone), _) => return Zone::Stated(zone),
        (None, Some(PodZone::Named(zone))) if (inputs.is_time_zone).is_some_and(|is_known| is_known(zone)) => {
            return Zone::Stated(zone);
        }
        (None, Some(PodZone::Named(zone))) if !is_in(UTC, zone) => return Zone::Unknown,
        (None, Some(PodZone::OfHost)) => {}
        (None, None) if matches!(survey.distribution(), K3s | K0s | MicroK8s) => {}
        _ => return Zone::Stated("UTC"),
    }
    let is_server = |node: &Value| node["metadata"]["labels"]["node-role.kubernetes.io/control-plane"].is_string();
    let has_servers = survey.nodes.iter().any(is_server);
    let is_here = |node: &Value| {
        let boot = text(at(node, "status.nodeInfo.bootID"));
        !boot.is_empty() && boot == inputs.boot_id && (is_server(node) || !has_servers)
    };
    let zone = inputs.host_time_zone.as_deref();
    zone.filter(|_| survey.nodes.iter().any(is_here))
        .map_or(Zone::Unknown, Zone::OfHost)
}

/// Returns whether a schedule names hours or days, and no zone of its own.
fn depends_on_zone(schedule: &str) -> bool {
    let Ok((Rule::Fields(fields), None)) = cron::parse(schedule, |_| Some(())) else {
        return false;
    };
    let has_every_day = (1..=31).all(|day| (0..7).all(|weekday| fields.has_day(day, weekday)));
    !((0..24).all(|hour| fields.has_hour(hour)) && (1..=12).all(|month| fields.has_month(month)) && has_every_day)
}

/// Gives a CronJob the source's zone, or asks for it.
pub(crate) fn cron_job(plan: &Plan, edit: &mut Edit<'_>) {
    if !at(edit.object, "spec.timeZone").is_null() || !depends_on_zone(text(at(edit.object, "spec.schedule"))) {
        return;
    }
    let zone = match of_source(&plan.survey) {
        Zone::Stated(zone) if is_in(UTC, zone) => return,
        Zone::Stated(zone) | Zone::OfHost(zone) => zone,
        Zone::Unknown => {
            let problem = "CronJobs without a time zone follow that of the source's server, which is unknown here";
            let remedy =
                "pass it with `--time-zone`, such as Europe/Lisbon or UTC; `timedatectl` on that machine shows it";
            return match plan.target {
                Some(_) => edit.block(ZONE_SET.code, problem, remedy),
                None => edit.warn(ZONE_SET.code, problem, remedy),
            };
        }
    };
    if !is_in(UTC, zone) {
        edit.put("spec", "timeZone", zone.into(), ZONE_SET);
    }
    edit.note(
        ZONE_SET.code,
        &format!("CronJobs without a time zone keep the source's, {zone}; those that you create later run in UTC"),
        "set `spec.timeZone` in your files; if the source has another zone, pass `--time-zone`",
    );
}
