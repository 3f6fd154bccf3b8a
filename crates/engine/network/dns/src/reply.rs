//! The content of a DNS response.

use hickory_server::proto::op::ResponseCode;
use hickory_server::proto::rr::Record;

/// The origin of a reply's last records, which determines how long it may be repeated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Source {
    /// The zone or the settings.
    #[default]
    Local,
    /// A forwarder's cache.
    Cache,
    /// An upstream server, or its failure.
    Upstream,
}

#[derive(Debug, Default)]
pub(crate) struct Reply {
    pub source: Source,
    pub code: ResponseCode,
    pub authoritative: bool,
    pub answers: Vec<Record>,
    pub authorities: Vec<Record>,
    pub additionals: Vec<Record>,
}

impl Reply {
    /// Returns a response without records.
    pub(crate) fn code(code: ResponseCode) -> Self {
        Self {
            code,
            ..Self::default()
        }
    }

    pub(crate) fn authoritative(answers: Vec<Record>) -> Self {
        Self {
            authoritative: true,
            answers,
            ..Self::default()
        }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.answers.iter().chain(&self.authorities).chain(&self.additionals)
    }

    pub(crate) fn records_mut(&mut self) -> impl Iterator<Item = &mut Record> {
        let others = self.authorities.iter_mut().chain(&mut self.additionals);
        self.answers.iter_mut().chain(others)
    }
}
