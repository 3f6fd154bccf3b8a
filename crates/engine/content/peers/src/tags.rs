//! Surveys and announcements of the latest build of a tag.

use std::collections::HashSet;

use engenho_content::{Reference, TagSurvey};
use futures_util::future::BoxFuture;
use revoada_core::MemberId;

use crate::exchange::Exchange;
use crate::wire::{self, ImageInfo, Request};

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
        let request = Request::Name {
            reference: format!("{}{question}", wire::QUESTION),
        };
        self.query_all(&request, &HashSet::new()).await
    }

    pub(crate) async fn survey_tag(&self, tag: &Reference, question: &str) -> TagSurvey {
        let mut silent: HashSet<MemberId> = self.members.absent().into_iter().collect();
        silent.extend(self.members.peers().iter().map(|peer| peer.id));
        let (mut survey, mut done, mut older) = (TagSurvey::default(), silent.clone(), HashSet::new());
        for (id, answer) in self.answers(question).await {
            if let Some(answer) = answer {
                survey.add_answer(&answer, self.members.is_trusted(&id));
                silent.remove(&id);
            } else {
                done.remove(&id);
                older.insert(id);
            }
        }
        if !older.is_empty() {
            let (request, platform) = (
                Request::Name {
                    reference: tag.to_string(),
                },
                self.images.platform().to_string(),
            );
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
