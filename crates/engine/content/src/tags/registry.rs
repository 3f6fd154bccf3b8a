//! Resolution of a tag at the registry and its mirrors, within a deadline.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;

use crate::digest::Digest;
use crate::reference::Version;
use crate::source::{Source, SourceError};

/// Time for a registry to resolve a tag for which members have an image. containerd waits 30 s for its mirror.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the answer of the first source that has one, and moves that source to the front. A source that sends
/// nothing at all gets only `silence_max`.
pub(crate) async fn resolve(
    sources: &mut [Arc<dyn Source>],
    tag: &Version,
    silence_max: Duration,
) -> Result<Digest, SourceError> {
    let mut asking = FuturesOrdered::new();
    for source in &*sources {
        asking.push_back(resolve_at(source.clone(), tag, silence_max));
    }
    let mut failures = 0;
    let mut last = SourceError::Failed("no registry is usable".to_owned());
    while let Some(answer) = asking.next().await {
        match answer {
            Ok(digest) => {
                sources.rotate_left(failures);
                return Ok(digest);
            }
            // The registry comes after its mirrors.
            Err(error) => {
                failures += 1;
                last = error;
            }
        }
    }
    Err(last)
}

async fn resolve_at(source: Arc<dyn Source>, tag: &Version, silence_max: Duration) -> Result<Digest, SourceError> {
    let asking = async {
        match source.digest(tag).await? {
            Some(digest) => Ok(digest),
            None => source.manifest(tag).await.map(|document| Digest::of(&document)),
        }
    };
    let deadline = async {
        tokio::time::sleep(silence_max).await;
        if !source.has_responded() {
            return silence_max;
        }
        tokio::time::sleep(RESOLVE_TIMEOUT.saturating_sub(silence_max)).await;
        RESOLVE_TIMEOUT
    };
    tokio::select! {
        answer = asking => answer,
        waited = deadline => {
            Err(SourceError::Failed(format!("{}: no answer within {} s", source.name(), waited.as_secs())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::BlobStream;

    /// A registry that resolves a tag after these seconds, and whether it sends a challenge before that.
    struct Slow(u8, bool);

    #[async_trait::async_trait]
    impl Source for Slow {
        fn name(&self) -> &str {
            "slow"
        }

        fn has_responded(&self) -> bool {
            self.1
        }

        async fn digest(&self, _: &Version) -> Result<Option<Digest>, SourceError> {
            Ok(None)
        }

        async fn manifest(&self, _: &Version) -> Result<Vec<u8>, SourceError> {
            tokio::time::sleep(Duration::from_secs(self.0.into())).await;
            Ok(vec![self.0])
        }

        async fn blob(&self, digest: &Digest, _: u64) -> Result<BlobStream, SourceError> {
            Err(SourceError::NotFound(digest.to_string()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_registry_is_awaited_and_hung_one_is_not() {
        for (sources, silence_secs, answer, secs) in [
            (vec![Slow(19, false)], 20, Some(19), 19),
            (vec![Slow(19, true)], 3, Some(19), 19),
            (vec![Slow(99, false)], 3, None, 3),
            (vec![Slow(99, true)], 3, None, 20),
            (vec![Slow(2, true), Slow(1, true)], 20, Some(2), 2),
            (vec![Slow(99, true), Slow(1, true)], 20, Some(1), 20),
        ] {
            let mut sources: Vec<_> = sources
                .into_iter()
                .map(|one| Arc::new(one) as Arc<dyn Source>)
                .collect();
            let started = tokio::time::Instant::now();
            let found = resolve(
                &mut sources,
                &Version::Tag("1".to_owned()),
                Duration::from_secs(silence_secs),
            )
            .await;
            assert_eq!(
                (found.ok(), started.elapsed().as_secs()),
                (answer.map(|byte| Digest::of(&[byte])), secs)
            );
        }
    }
}
