//! The `role_transition` tracing span, which covers one transition while this member executes it as the leader.

use revoada_core::state::MeshState;
use revoada_core::transition::Transition;
use tracing::Span;

/// Owns the span of the in-flight transition across iterations of the leader loop.
///
/// The `outcome` field is `committed`, `aborted`, or `interrupted` if this member stopped leading first. The next leader
/// then opens a span with the same `id`.
#[derive(Default)]
pub(super) struct TransitionSpan {
    /// The transition's id and its span.
    open: Option<(u64, Span)>,
}

impl TransitionSpan {
    /// Closes the span if its transition has ended in `state`, and opens one for a new in-flight transition.
    pub(super) fn update(&mut self, state: &MeshState) {
        let open_id = self.open.as_ref().map(|(id, _)| *id);
        let in_flight = state.in_flight();
        if open_id == in_flight.map(|transition| transition.id) {
            return;
        }
        // Only committed transitions are retained in `ended`.
        let is_committed = state.ended().any(|transition| Some(transition.id) == open_id);
        self.close(if is_committed { "committed" } else { "aborted" });
        self.open = in_flight.map(|transition| (transition.id, new_span(transition)));
    }

    /// Returns the span to instrument a step with. It is disabled if no transition is in flight.
    pub(super) fn current(&self) -> Span {
        self.open.as_ref().map_or_else(Span::none, |(_, span)| span.clone())
    }

    fn close(&mut self, outcome: &'static str) {
        if let Some((_, span)) = self.open.take() {
            span.record("outcome", outcome);
        }
    }
}

impl Drop for TransitionSpan {
    fn drop(&mut self) {
        self.close("interrupted");
    }
}

fn new_span(transition: &Transition) -> Span {
    let spec = &transition.spec;
    let replaces = spec.replaces.map(|member| member.short());
    tracing::debug_span!(
        target: "engenho::trace",
        parent: None,
        "role_transition",
        id = transition.id,
        member = %spec.member.short(),
        from = %spec.from,
        to = %spec.to,
        replaces = replaces.as_deref(),
        reason = %spec.reason,
        start_phase = %transition.phase,
        outcome = tracing::field::Empty
    )
}
