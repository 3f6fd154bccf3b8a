use data_encoding::BASE64;
use proptest::prelude::*;

use super::*;
use crate::chain::{ApplicationConfig, Build, Genesis, UpgradeStep};
use crate::command::MeshCommand;
use crate::consensus::LogPosition;
use crate::format;
use crate::id::{Hash32, MemberId};
use crate::state::MeshState;

const MEMBER: MemberId = MemberId([1; 32]);
const HASH: Hash32 = Hash32([5; 32]);

fn signer(seed: u8) -> ReleaseSigner {
    ReleaseSigner::from_seed(&[seed; 32])
}

fn signed(seed: u8) -> SignedManifest {
    let mut manifest = Manifest::new("1.0.0", "abc");
    manifest.add_binary("amd64", [7; 32]);
    manifest.add_file("amd64", "engenho.deb", [8; 32]);
    signer(seed).sign(&manifest).unwrap()
}

fn pem(label: &str, der: &[u8]) -> String {
    format!(
        "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
        BASE64.encode(der)
    )
}

fn private_pem(seed: u8) -> String {
    let prefix = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    pem("PRIVATE KEY", &[&prefix[..], &[seed; 32][..]].concat())
}

fn as_windows_saves_it(text: &str) -> String {
    format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"))
}

#[test]
fn key_files_accept_only_their_own_kind() {
    let (one, two) = (signer(1).key(), signer(2).key());
    let file = format!("# old\n{}# new\n{}{}", one.to_pem(), two.to_pem(), one.to_pem());
    let parse = |text: &str| ReleaseKey::parse_all(text.as_bytes());
    assert_eq!(parse(&as_windows_saves_it(&file)), Ok(vec![one, two]));
    assert_eq!(parse(&(file + &private_pem(1))), Err(ReleaseError::PrivateKey));
    let mut identity = [0; 32];
    identity[0] = 1;
    for text in [
        String::new(),
        ReleaseKey(identity).to_pem(),
        pem("PUBLIC KEY", &[0; 44]),
        one.to_pem() + &pem("CERTIFICATE", b"x"),
        one.to_pem().replace("-----END", ""),
    ] {
        assert_eq!(parse(&text), Err(ReleaseError::NotPublicKey), "{text}");
    }
    let many = String::from_iter((0..9).map(|seed| signer(seed).key().to_pem()));
    assert_eq!(parse(&many), Err(ReleaseError::TooManyKeys));

    let private = |text: &str| ReleaseSigner::from_pem(text.as_bytes()).map(|signer| signer.key());
    assert_eq!(private(&as_windows_saves_it(&private_pem(1))), Ok(one));
    for text in [one.to_pem(), private_pem(1) + &private_pem(2)] {
        assert_eq!(private(&text), Err(ReleaseError::NotPrivateKey));
    }
}

#[test]
fn manifest_verifies_only_for_its_key_and_binaries() {
    let (good, keys) = (signed(1), [signer(2).key(), signer(1).key()]);
    for text in [good.text(), good.text().trim_end(), &as_windows_saves_it(good.text())] {
        let verified = SignedManifest::verify(text.as_bytes(), good.signature(), &keys);
        assert_eq!(verified.as_ref(), Ok(&good));
    }
    let verify = |signature: &[u8], keys| SignedManifest::verify(good.text().as_bytes(), signature, keys);
    assert_eq!(verify(good.signature(), &keys[..1]), Err(ReleaseError::BadSignature));
    assert_eq!(verify(b"", &keys), Err(ReleaseError::SignatureLength { bytes: 0 }));
    let check = |architecture, byte| good.manifest().check_binary(architecture, [byte; 32]);
    assert_eq!(check("amd64", 7), Ok(()));
    assert!(matches!(check("amd64", 8), Err(ReleaseError::OtherBinary { .. })));
    assert!(matches!(check("arm64", 7), Err(ReleaseError::NoBinary { .. })));
}

#[test]
fn manifest_ignores_unknown_lines_and_rejects_ambiguous_ones() {
    let (good, hash) = (signed(1), "00".repeat(32));
    let with = |line: &str| Manifest::parse(format!("{}{line}\n", good.text()).as_bytes());
    assert_eq!(with("sbom a b").as_ref(), Ok(good.manifest()));
    for line in [
        "version 2".to_owned(),
        "binary arm64 00".to_owned(),
        format!("binary amd64 {hash}"),
        format!("file all {hash} ../a"),
        format!("file arm64 {hash} engenho.deb"),
    ] {
        assert_eq!(with(&line), Err(ReleaseError::BadLine { line: 6 }), "{line}");
    }
    let large = with(&"x".repeat(MANIFEST_BYTES_MAX));
    assert!(matches!(large, Err(ReleaseError::TooLarge { .. })));
    assert_eq!(Manifest::parse(b"engenho-release 1\n"), Err(ReleaseError::NoVersion));
    assert!(signer(1).sign(&Manifest::new("1\ncommit a", "")).is_err());
}

proptest! {
    #[test]
    fn manifest_round_trips(
        version in "[!-~]{1,64}",
        commit in "[0-9a-f]{0,40}",
        entries in prop::collection::vec(("[a-z0-9]{1,8}", "[a-z][a-z0-9._-]{0,30}", any::<[u8; 32]>()), 0..8),
    ) {
        let mut manifest = Manifest::new(&version, &commit);
        for (architecture, name, hash) in &entries {
            manifest.add_binary(architecture, *hash);
            manifest.add_file(architecture, name, *hash);
        }
        prop_assert_eq!(Manifest::parse(manifest.to_string().as_bytes()), Ok(manifest));
    }

    #[test]
    fn changed_manifest_or_signature_is_rejected(at in any::<prop::sample::Index>(), flip in 1..=255_u8) {
        let good = signed(1);
        let mut bytes = [&good.signature()[..], good.text().as_bytes()].concat();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        prop_assert!(SignedManifest::verify(&bytes[64..], &bytes[..64], &[good.signer()]).is_err());
    }

    #[test]
    fn parsers_never_panic(start in 0..4_usize, rest in prop::collection::vec(any::<u8>(), 0..200)) {
        let starts = ["", "engenho-release 1\nbinary a ", "-----BEGIN PUBLIC KEY-----", "-----BEGIN PRIVATE KEY-----"];
        let bytes = [starts[start].as_bytes(), &rest[..]].concat();
        prop_assert!(Manifest::parse(&bytes).is_err());
        prop_assert!(ReleaseKey::parse_all(&bytes).is_err());
        prop_assert!(ReleaseSigner::from_pem(&bytes).is_err());
    }
}

struct Cluster(MeshState);

impl Cluster {
    fn at_level(level: u32) -> Self {
        let mut cluster = Self(MeshState::default());
        let genesis = Genesis {
            founder: MEMBER,
            founder_name: "n1".into(),
            created_ms: 0,
            salt: HASH,
        };
        assert!(cluster.accepts(MeshCommand::Found { genesis }));
        assert!(cluster.accepts(MeshCommand::RaiseLevel { level }));
        cluster
    }

    fn accepts(&mut self, command: MeshCommand) -> bool {
        let index = self.0.applied().map_or(1, |at| at.index + 1);
        let outcome = self.0.apply(LogPosition { index, term: 1 }, 1, MEMBER, &command);
        outcome.into_result().is_ok()
    }

    fn configure(&mut self, config: ApplicationConfig) -> bool {
        let reason = String::new();
        self.accepts(MeshCommand::RaiseApplication { config, reason })
    }

    fn change_keys(&mut self, added: &[u8], removed: &[u8]) -> bool {
        let keys = |seeds: &[u8]| Vec::from_iter(seeds.iter().map(|seed| signer(*seed).key()));
        let (added, removed) = (keys(added), keys(removed));
        self.configure(ReleaseRecord::Keys { added, removed }.encode(36))
    }

    fn approve(&mut self, hash: Hash32, approval: Approval) -> bool {
        let builds = vec![hash];
        self.configure(ReleaseRecord::Upgrade { builds, approval }.encode(36))
    }

    fn step(&mut self, step: UpgradeStep, reason: &str) {
        let reason = reason.to_owned();
        assert!(self.accepts(MeshCommand::Upgrade { step, reason }));
    }

    /// Stops the running upgrade, and begins another.
    fn begin(&mut self, version: &str) {
        if self.0.rollout().is_some() {
            self.step(UpgradeStep::End { completed: false }, "");
        }
        let (version, architecture) = (version.to_owned(), "amd64".to_owned());
        let builds = vec![Build {
            architecture,
            hash: HASH,
        }];
        self.step(UpgradeStep::Begin { version, builds }, "");
    }

    fn history(&self) -> ReleaseHistory {
        ReleaseHistory::of(self.0.blocks())
    }

    fn check(&self) -> Result<Option<Approval>, ReleaseError> {
        let history = self.history();
        history.check(&self.0.rollout().unwrap()).map(|found| found.cloned())
    }
}

#[test]
fn keys_need_level_6_and_leave_the_application_unchanged() {
    assert!(!Cluster::at_level(format::APPLICATION).change_keys(&[1], &[]));
    let mut cluster = Cluster::at_level(format::RELEASE_KEYS);
    assert!(cluster.change_keys(&[1, 2], &[]) && cluster.change_keys(&[3], &[1]));
    assert_eq!(cluster.0.application(), None);
    let height = cluster.0.blocks().len();
    assert!(cluster.change_keys(&[2], &[1]));
    assert!(!cluster.change_keys(&[4, 5, 6, 7, 8, 9, 10], &[]));
    assert!(!cluster.approve(HASH, Approval::Signed(signed(1))));
    let (builds, approval) = (vec![HASH], Approval::Signed(signed(2)));
    let good = ReleaseRecord::Upgrade { builds, approval }.encode(36);
    for (name, value) in [("release-signature", "00".repeat(64)), ("other", "a".to_owned())] {
        let mut config = good.clone();
        config.settings.insert(name.to_owned(), value);
        assert!(!cluster.configure(config), "{name}");
    }
    assert_eq!(cluster.0.blocks().len(), height);
    assert!(cluster.configure(ApplicationConfig {
        version: 36,
        ..Default::default()
    }));
    assert_eq!(cluster.history().keys(), [signer(2).key(), signer(3).key()]);
}

#[test]
fn rollout_needs_its_own_approval_under_the_current_keys() {
    let (mut cluster, approval) = (Cluster::at_level(format::RELEASE_KEYS), Approval::Signed(signed(1)));
    cluster.begin("1.0.0");
    assert_eq!(cluster.check(), Ok(None));
    assert!(cluster.change_keys(&[1], &[]));
    assert_eq!(cluster.check(), Err(ReleaseError::Unsigned));

    assert!(cluster.approve(Hash32([6; 32]), approval.clone()));
    cluster.begin("1.0.0");
    assert_eq!(cluster.check(), Err(ReleaseError::Unsigned));
    assert!(cluster.approve(HASH, approval.clone()));
    cluster.begin("2.0.0");
    assert!(matches!(cluster.check(), Err(ReleaseError::OtherVersion { .. })));
    assert!(cluster.approve(HASH, Approval::Rollback));
    cluster.begin("1.0.0");
    assert_eq!(cluster.check(), Ok(Some(Approval::Rollback)));
    cluster.begin("1.0.0");
    assert_eq!(cluster.check(), Err(ReleaseError::Unsigned));

    let (key, member, hash) = (signer(1).key(), MEMBER, HASH);
    for (reason, verified) in [(String::new(), 0), (verified_reason(key), 1)] {
        assert!(cluster.approve(HASH, approval.clone()));
        cluster.begin("1.0.0");
        cluster.step(UpgradeStep::Restart { member, hash }, "");
        cluster.step(UpgradeStep::Done { member, hash }, &reason);
        assert_eq!(cluster.history().upgrades().last().unwrap().verified.len(), verified);
    }
    assert_eq!(cluster.check(), Ok(Some(approval)));
    assert!(cluster.change_keys(&[], &[1]));
    assert_eq!(cluster.check(), Err(ReleaseError::KeyRemoved { key }));
}
