//! The TXT records of DNS-01, by dynamic updates (RFC 2136) that are signed with TSIG (RFC 8945).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use foundation::task;
use hickory_proto::ProtoError;
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{TsigAlgorithm, TsigError};
use hickory_proto::rr::{Name, RData, Record, RecordSet, TSigner};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::error::AcmeError;
use super::settings::Fields;

const UPDATE_TIMEOUT: Duration = Duration::from_secs(15);
const TTL_S: u32 = 60;
/// The clock skew that a signature allows.
const FUDGE_S: u16 = 300;
const PROPAGATION_MAX_S: u64 = 900;

/// The reason that an update failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpdateError {
    #[error("the name server answered \"{0}\": check the zone, and that the TSIG key may update its TXT records")]
    Refused(ResponseCode),
    #[error(
        "the name server rejected the signature ({0:?}): check the TSIG key's name, secret and algorithm, and the clocks"
    )]
    Signature(TsigError),
    #[error("the name server did not answer in time: check that it accepts TCP")]
    TimedOut,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Protocol(#[from] ProtoError),
}

/// Updates the challenge record of one name.
#[derive(Clone)]
pub(crate) struct Updater {
    /// `HOST:PORT`
    nameserver: String,
    zone: Name,
    record: Name,
    signer: TSigner,
    /// The time for an update to reach the zone's other servers.
    pub propagation: Duration,
}

fn absolute(text: &str) -> Option<Name> {
    Name::from_ascii(format!("{}.", text.trim_end_matches('.').to_ascii_lowercase())).ok()
}

fn with_port(text: &str) -> Option<String> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Some(SocketAddr::new(address, 53).to_string());
    }
    let (host, port) = text.rsplit_once(':').unwrap_or((text, "53"));
    (port.parse::<u16>().is_ok() && !host.is_empty() && !host.contains('/')).then(|| format!("{host}:{port}"))
}

impl Updater {
    pub(crate) fn new(fields: &Fields, host: &str) -> Result<Self, AcmeError> {
        let name = |key: &'static str| {
            fields
                .get(key)
                .and_then(absolute)
                .ok_or_else(|| fields.invalid(key, "a DNS name"))
        };
        let zone = name("zone")?;
        let record = match fields.get("challenge-alias") {
            Some(_) => Some(name("challenge-alias")?),
            None => absolute(&format!("_acme-challenge.{}", host.trim_start_matches("*."))),
        };
        let record = record.filter(|record| zone.zone_of(record));
        let unsupported = || fields.invalid("tsig-algorithm", "hmac-sha256, hmac-sha384 or hmac-sha512");
        let algorithm = fields.get("tsig-algorithm").unwrap_or("hmac-sha256");
        let algorithm = match algorithm.to_ascii_lowercase().replace(['-', '.'], "").as_str() {
            "hmacsha256" => TsigAlgorithm::HmacSha256,
            "hmacsha384" => TsigAlgorithm::HmacSha384,
            "hmacsha512" => TsigAlgorithm::HmacSha512,
            _ => return Err(unsupported()),
        };
        let signer = TSigner::new(
            fields.base64("tsig-secret")?,
            algorithm,
            name("tsig-key-name")?,
            FUDGE_S,
        );
        let seconds = fields.get("propagation-seconds").unwrap_or("60").parse::<u64>().ok();
        let propagation = seconds
            .filter(|seconds| *seconds <= PROPAGATION_MAX_S)
            .map(Duration::from_secs);
        let nameserver = fields.get("nameserver").and_then(with_port);
        Ok(Self {
            nameserver: nameserver.ok_or_else(|| fields.invalid("nameserver", "HOST or HOST:PORT"))?,
            zone,
            record: record.ok_or_else(|| fields.invalid("zone", "the zone of the challenge's record"))?,
            signer: signer.map_err(|_| unsupported())?,
            propagation: propagation.ok_or_else(|| fields.invalid("propagation-seconds", "a number from 0 to 900"))?,
        })
    }

    fn txt(&self, value: &str) -> Result<RecordSet, AcmeError> {
        let text = TXT::try_new(std::iter::once(value.as_bytes())).map_err(|_| AcmeError::ChallengeLimit)?;
        Ok(Record::from_rdata(self.record.clone(), TTL_S, RData::TXT(text)).into())
    }

    async fn send(&self, update: Message) -> Result<(), AcmeError> {
        let sent = tokio::time::timeout(UPDATE_TIMEOUT, self.exchange(update)).await;
        sent.unwrap_or(Err(UpdateError::TimedOut))
            .map_err(|source| AcmeError::Dns {
                record: self.record.to_string(),
                nameserver: self.nameserver.clone(),
                source: Box::new(source),
            })
    }

    async fn exchange(&self, mut update: Message) -> Result<(), UpdateError> {
        let verifier = update.finalize(&self.signer, jiff::Timestamp::now().as_second().unsigned_abs())?;
        let request = update.to_vec()?;
        let mut stream = TcpStream::connect(self.nameserver.as_str()).await?;
        write_frame(&mut stream, &request).await?;
        let bytes = read_frame(&mut stream).await?;
        let response = Message::from_vec(&bytes).map_err(std::io::Error::other)?;
        if let Some(error) = response.signature.and_then(|signature| signature.data.error) {
            return Err(UpdateError::Signature(error));
        }
        if response.metadata.response_code != ResponseCode::NoError {
            return Err(UpdateError::Refused(response.metadata.response_code));
        }
        if let Some(mut verifier) = verifier {
            verifier.verify(&bytes)?;
        }
        Ok(())
    }
}

pub(crate) async fn write_frame(stream: &mut TcpStream, message: &[u8]) -> std::io::Result<()> {
    let length = u16::try_from(message.len()).map_err(std::io::Error::other)?;
    stream
        .write_all(&[length.to_be_bytes().as_slice(), message].concat())
        .await
}

pub(crate) async fn read_frame(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// The TXT records of one order, which are removed when this is dropped.
///
/// Other values of a record are left alone: a domain and its wildcard share one, as do other ACME clients.
#[derive(Default)]
pub(crate) struct TxtRecords(Vec<(Updater, RecordSet)>);

impl TxtRecords {
    pub(crate) async fn add(&mut self, updater: &Updater, value: String) -> Result<(), AcmeError> {
        let record = updater.txt(&value)?;
        let update = update_message::append(record.clone(), updater.zone.clone(), false, false);
        // An update whose response is lost may have been applied.
        self.0.push((updater.clone(), record));
        updater.send(update).await
    }

    /// Returns the time to wait before validation; `None` without records.
    pub(crate) fn propagation(&self) -> Option<Duration> {
        self.0.iter().map(|(updater, _)| updater.propagation).max()
    }
}

impl Drop for TxtRecords {
    fn drop(&mut self) {
        let added = std::mem::take(&mut self.0);
        if added.is_empty() || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let removal = async move {
            for (updater, record) in added {
                let update = update_message::delete_by_rdata(record, updater.zone.clone(), false);
                if let Err(error) = updater.send(update).await {
                    tracing::warn!(
                        error = error.with_causes(),
                        "failed to remove the TXT record of an ACME challenge"
                    );
                }
            }
        };
        task::isolated("ACME TXT record removal", removal).spawn();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acme::settings::tests::fields;

    fn updater(key: &str, value: &str) -> Result<Updater, AcmeError> {
        let values = [
            ("zone", "example.org"),
            ("nameserver", "ns"),
            ("tsig-key-name", "k"),
            ("tsig-secret", "a2V5"),
            (key, value),
        ];
        Updater::new(&fields(&values), "*.example.org")
    }

    #[test]
    fn name_server_defaults_to_port_53() {
        for (text, expected) in [
            ("ns", "ns:53"),
            ("ns:54", "ns:54"),
            ("::1", "[::1]:53"),
            ("[::1]:54", "[::1]:54"),
        ] {
            assert_eq!(updater("nameserver", text).unwrap().nameserver, expected);
        }
    }

    #[test]
    fn bad_setting_is_named_without_its_value() {
        for (key, value) in [
            ("zone", "example.net"),
            ("nameserver", "dns://ns"),
            ("tsig-secret", "pass!word"),
            ("tsig-algorithm", "hmac-md5"),
            ("propagation-seconds", "901"),
        ] {
            let text = updater(key, value).map(drop).unwrap_err().to_string();
            assert!(text.starts_with(key) && !text.contains(value), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn record_is_always_in_the_zone(alias in "[a-z_.*-]{0,9}(\\.example\\.org)?") {
            if let Ok(updater) = updater("challenge-alias", &alias) {
                proptest::prop_assert!(updater.record.to_ascii().ends_with("example.org."));
            }
        }
    }
}
