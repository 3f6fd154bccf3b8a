//! Surveys and announcements of the latest build of a tag.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_content::{Reference, SurveyScope, TagSurvey};
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use revoada_core::MemberId;

use crate::exchange::Exchange;
use crate::wire::{self, ImageInfo, Request};

/// Time after which a survey of responsive members ends, if a majority has answered.
const PROMPT_DEADLINE: Duration = Duration::from_millis(500);

impl Exchange {
    /// Tells all members what a fully qualified tag means after an import. Returns those that have recorded it.
    pub fn announce<'a>(&'a self, tag: &'a str) -> BoxFuture<'a, Vec<MemberId>> {
        Box::pin(async move {
            let Some(announcement) = self.images.tag_announcement(tag) else {
                return Vec::new();
            };
            let answers = self.answers(&announcement).await;
            answers
                .into_iter()
                .filter_map(|(id, answer)| answer.map(|_| id))
                .collect()
        })
    }

    /// Returns the members that respond to a question, with their answers.
    pub(crate) async fn answers(&self, question: &str) -> Vec<(MemberId, Option<Vec<u8>>)> {
        self.query_all(&question_request(question), &HashSet::new()).await
    }

    /// Like [`Self::answers`], but skips the late members. Those that do not answer in time become late.
    async fn prompt_answers(&self, question: &str, others: usize) -> Vec<(MemberId, Option<Vec<u8>>)> {
        let request = question_request(question);
        let skipped = self.late.lock().clone();
        let asked = self.members.peers();
        // This member completes the majority.
        let answers = collect_prompt(self.queries(&request, &skipped), others.div_ceil(2)).await;
        let has_missed = |id: &MemberId| !skipped.contains(id) && answers.iter().all(|(other, _)| other != id);
        self.late
            .lock()
            .extend(asked.iter().map(|peer| peer.id).filter(has_missed));
        answers
    }

    /// Queries the late members, so that surveys include those that respond again.
    pub(crate) async fn probe_late(self: Arc<Self>) {
        let mut prompt: HashSet<MemberId> = self.members.peers().iter().map(|peer| peer.id).collect();
        // A member that gossip has found dead is not asked anyway, and starts afresh when it returns.
        self.late.lock().retain(|id| prompt.remove(id));
        if !self.late.lock().is_empty() {
            self.query_all::<Option<Vec<u8>>>(&question_request(""), &prompt).await;
        }
    }

    pub(crate) async fn survey_tag(&self, tag: &Reference, question: &str, scope: SurveyScope) -> TagSurvey {
        let mut silent: HashSet<MemberId> = self.members.absent().into_iter().collect();
        silent.extend(self.members.peers().iter().map(|peer| peer.id));
        let mut survey = TagSurvey::default();
        let mut done = silent.clone();
        let mut older = HashSet::new();
        let answers = match scope {
            SurveyScope::Responsive => self.prompt_answers(question, silent.len()).await,
            _ => self.answers(question).await,
        };
        for (id, answer) in answers {
            if let Some(answer) = answer {
                survey.add_answer(&answer, self.members.is_trusted(&id));
                silent.remove(&id);
            } else {
                done.remove(&id);
                older.insert(id);
            }
        }
        if !older.is_empty() {
            let request = Request::Name {
                reference: tag.to_string(),
            };
            let platform = self.images.platform().to_string();
            let images = self.query_all::<Option<ImageInfo>>(&request, &done).await;
            for (id, image) in images.into_iter().filter(|(id, _)| older.contains(id)) {
                let image = image.filter(|image| image.platform == platform);
                survey.add_older_release(
                    image.map(|image| (image.manifest, image.added_secs)),
                    self.members.is_trusted(&id),
                );
                silent.remove(&id);
            }
        }
        survey.silent += silent.len();
        survey.is_starting = self.members.is_starting();
        survey
    }
}

pub(crate) fn question_request(question: &str) -> Request {
    Request::Name {
        reference: format!("{}{question}", wire::QUESTION),
    }
}

/// Collects answers until all queries have ended, or there are `enough` and [`PROMPT_DEADLINE`] has passed.
async fn collect_prompt<T>(mut queries: impl Stream<Item = Option<T>> + Unpin, enough: usize) -> Vec<T> {
    let deadline = tokio::time::Instant::now() + PROMPT_DEADLINE;
    let mut answers = Vec::new();
    loop {
        let ended = match answers.len() < enough {
            true => queries.next().await,
            false => tokio::time::timeout_at(deadline, queries.next())
                .await
                .unwrap_or_default(),
        };
        match ended {
            Some(answer) => answers.extend(answer),
            None => return answers,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::FuturesUnordered;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_member_is_awaited_only_for_a_majority() {
        for (delays_ms, answers, waited_ms) in [([1, 9], 2, 9), ([1, 4000], 1, 500), ([900, 4000], 1, 900)] {
            let queries = FuturesUnordered::from_iter(delays_ms.map(|delay_ms| async move {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                Some(())
            }));
            let started = tokio::time::Instant::now();
            assert_eq!(collect_prompt(queries, 1).await.len(), answers);
            assert_eq!(started.elapsed().as_millis(), waited_ms);
        }
    }
}
