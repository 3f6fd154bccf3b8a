//! One page of the timeline: reads the sources that the user may see.

use std::time::Duration;

use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Attributes, Identity, Status};
use engenho_history::api::{EntriesQuery, Page, Selector};
use engenho_host::chain_text::ChainNames;
use tokio::time::{Instant, timeout};

use crate::api::{Item, Timeline, TimelineQuery};
use crate::plan::{self, Cursor, MEMBERS};
use crate::{TimelineHandler, history, kinds};

/// A page ends once it has this many entries, or its search has taken [`SEARCH`].
const ENTRIES_MIN: usize = 200;
const SEARCH: Duration = Duration::from_secs(2);
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(3);

async fn selector(server: &Loopback, query: &TimelineQuery) -> Result<Selector, Status> {
    let mut selector = Selector {
        namespace: query.namespace.clone(),
        resource: None,
        name: query.name.clone(),
    };
    let Some(kind) = &query.kind else { return Ok(selector) };
    let kind = kinds::resolve(server, kind).await?;
    if kind.resource == "namespaces" && query.name.is_some() {
        selector.namespace = selector.name.take();
        return Ok(selector);
    }
    selector.namespace = selector.namespace.filter(|_| kind.is_namespaced);
    selector.resource = Some(kind.resource);
    Ok(selector)
}

async fn may_read_chain(server: &Loopback, user: &Identity) -> bool {
    let url = Attributes {
        identity: user.clone(),
        verb: "get".to_owned(),
        path: "/engenho/v1/chain".to_owned(),
        ..Attributes::default()
    };
    let blocks = Attributes {
        identity: user.clone(),
        resource_request: true,
        verb: "list".to_owned(),
        group: "revoada.engenho.io".to_owned(),
        resource: "blocks".to_owned(),
        ..Attributes::default()
    };
    server.allows(&url).await || server.allows(&blocks).await
}

impl TimelineHandler {
    pub(crate) async fn timeline(
        &self,
        server: &Loopback,
        user: &Identity,
        query: TimelineQuery,
    ) -> Result<Timeline, Status> {
        let cursor = Cursor::parse(query.next.as_deref()).ok_or_else(|| Status::bad_request("next is not valid"))?;
        let selector = selector(server, &query).await?;
        let is_cluster = selector == Selector::default();
        let is_machine = matches!(selector.resource.as_deref(), Some("nodes" | MEMBERS));
        let has_chain = (is_cluster || is_machine) && may_read_chain(server, user).await;
        let mut timeline = Timeline::default();
        let mut omits_routine = false;
        let mut is_shown = |item: &Item| {
            let is_shown = !item.routine || query.all || selector.name.is_some();
            omits_routine |= !is_shown;
            is_shown
        };

        let mut request = EntriesQuery {
            selector: selector.clone(),
            since_ms: query.since_ms,
            until_ms: query.until_ms,
            limit: Some(2 * ENTRIES_MIN),
            next: cursor.history,
        };
        let mut objects = Vec::new();
        let mut oldest_ms = cursor.before_ms;
        let started = Instant::now();
        loop {
            let page: Page = history::get(server, user, &request.url()).await?;
            timeline.complete_since_ms = page.complete_since_ms;
            timeline.warnings = Vec::from_iter(page.unavailable.map(|reason| reason.to_string()));
            oldest_ms = page
                .entries
                .last()
                .map_or(oldest_ms, |last| last.time_ms.min(oldest_ms));
            let items = page.entries.into_iter().map(plan::of_entry);
            objects.extend(items.filter(|item| !(has_chain && plan::repeats_block(item)) && is_shown(item)));
            request.next = page.next;
            if request.next.is_none() || objects.len() >= ENTRIES_MIN || started.elapsed() >= SEARCH {
                break;
            }
        }

        let mut others = Vec::new();
        if has_chain {
            let view = self.member.membership_view();
            let blocks = view.state().blocks();
            let names = ChainNames::of_blocks(view.chain().genesis_block(), blocks);
            let items = blocks.iter().map(|block| plan::of_block(block, &names));
            let is_wanted = |name: &String| !name.is_empty() && selector.name.as_ref().is_none_or(|own| own == name);
            others.extend(items.filter(|item| is_cluster || is_wanted(&item.object.name)));
        }
        if is_cluster && server.is_administrator(user).await {
            let changes = timeout(SETTINGS_TIMEOUT, (self.settings)()).await;
            match changes.unwrap_or_else(|_| Err("timed out".to_owned())) {
                Ok(changes) => others.extend(plan::of_settings(&changes)),
                Err(reason) => timeline.warnings.push(format!("failed to read the settings: {reason}")),
            }
        }
        // The pages divide the other sources at the time of their oldest object.
        let page = request.next.as_ref().map_or(0, |_| oldest_ms)..cursor.before_ms;
        let asked = query.since_ms.unwrap_or(0)..=query.until_ms.unwrap_or(u64::MAX);
        others.retain(|item| page.contains(&item.time_ms) && asked.contains(&item.time_ms) && is_shown(item));

        timeline.entries = plan::merge(objects, others);
        timeline.omits_routine = omits_routine;
        timeline.next = request.next.map(|next| Cursor::token(oldest_ms, &next));
        Ok(timeline)
    }
}
