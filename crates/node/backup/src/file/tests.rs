use proptest::prelude::*;
use revoada_core::ClusterId;

use super::*;
use crate::passphrase::tests::keys;
use crate::work_factor;

/// Memory that reading may take besides a multiple of the input: scrypt, buffers and serde's capped preallocations.
const FIXED_BYTES: u64 = 8 << 20;

/// Returns the two JSON lines of a snapshot of this cluster.
pub(crate) fn lines(cluster: u8) -> String {
    let manifest = Manifest {
        format: FORMAT,
        format_level: 1,
        cluster_id: ClusterId([cluster; 32]),
        epoch: 1,
        member: "n1".into(),
        members: vec!["n1".into()],
        version: String::new(),
        created_ms: 0,
        log_index: 0,
        revision: 0,
        keys: 0,
        confirmed: true,
        lost: None,
    };
    let secrets = Secrets {
        member_key: Hash32([1; 32]),
        cluster_keys: keys(),
        peers: String::new(),
    };
    format!("{}\n{}\n", serde_json::json!(manifest), serde_json::json!(secrets))
}

pub(crate) fn passphrase() -> Passphrase {
    crate::passphrase::of_cluster(&keys())
}

pub(crate) fn encrypted(plaintext: &str, passphrase: &Passphrase) -> Vec<u8> {
    age::encrypt(&envelope::recipient(passphrase), plaintext.as_bytes()).unwrap()
}

fn refusal(content: &[u8], passphrase: &Passphrase) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    inspect(file.path(), &passphrase.clone().into())
        .unwrap_err()
        .to_string()
}

#[test]
fn snapshot_of_a_newer_level_is_refused() {
    let passphrase = passphrase();
    for first_line in [r#"{"format":1,"formatLevel":99}"#, r#"{"format":2,"formatLevel":1}"#] {
        let error = refusal(&encrypted(first_line, &passphrase), &passphrase);
        assert!(error.contains("use a newer engenho"), "{error}");
    }
}

#[test]
fn endless_input_is_refused_after_its_head() {
    let passphrases = Passphrases::from(passphrase());
    for start in ["", "age-encryption.org/v1", "age-encryption.org/v1\n-> scrypt "] {
        for filler in [0, b'a', b'\n'] {
            let input = start.as_bytes().chain(io::repeat(filler));
            let error = envelope::decrypt(input, Path::new("f"), &passphrases).err().unwrap();
            assert!(error.to_string().contains("not a snapshot"), "{error}");
        }
    }
    let error = inspect(Path::new("/dev/zero"), &passphrases).unwrap_err();
    assert!(error.to_string().contains("not a snapshot"), "{error}");
}

#[test]
fn expensive_work_factor_is_refused_before_any_derivation() {
    let passphrase = passphrase();
    let mut file = encrypted("", &passphrase);
    assert_eq!(work_factor(&file), Some(10));
    let at = file.windows(4).position(|window| window == b" 10\n").unwrap();
    file[at + 1..at + 3].copy_from_slice(b"19");
    assert!(refusal(&file, &passphrase).contains("work factor 19"));
}

#[test]
fn later_passphrase_of_a_list_decrypts_the_whole_file() {
    let (right, text) = (passphrase(), "x".repeat(200_000));
    let file = encrypted(&text, &right);
    let mut passphrases = Passphrases::from(passphrase());
    passphrases.extend([passphrase(), right]);
    let plaintext = envelope::decrypt(io::Cursor::new(file), Path::new("f"), &passphrases).unwrap();
    assert_eq!(plaintext.passphrase, 2);
    assert_eq!(io::read_to_string(plaintext.reader).unwrap(), text);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn plaintext_takes_memory_in_proportion(
        damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
        claimed in prop_oneof![0_u64..300, Just(200 << 20), any::<u64>()],
        state in prop::collection::vec(prop_oneof![0_u8..3, any::<u8>()], 0..300),
    ) {
        let mut input = [lines(1).as_bytes(), &claimed.to_le_bytes(), &state].concat();
        if let Some((at, byte)) = damage {
            *at.get_mut(&mut input) = byte;
        }
        let used = allocation_counter::measure(|| assert!(inspect_plaintext(&input[..], Path::new("f")).is_err()));
        prop_assert!(used.bytes_max <= FIXED_BYTES + 64 * input.len() as u64, "{used:?}");
    }

    #[test]
    fn damaged_envelope_never_decrypts(at in any::<prop::sample::Index>(), flip in 1_u8.., cut: bool) {
        let passphrase = passphrase();
        let mut file = encrypted(&"x".repeat(100), &passphrase);
        match cut {
            true => file.truncate(at.index(file.len())),
            false => *at.get_mut(&mut file) ^= flip,
        }
        prop_assume!(work_factor(&file).is_none_or(|work| !(12..=18).contains(&work)));
        let used = allocation_counter::measure(|| {
            let plaintext = envelope::decrypt(io::Cursor::new(file), Path::new("f"), &passphrase.into());
            assert!(!plaintext.is_ok_and(|plaintext| io::read_to_string(plaintext.reader).is_ok()));
        });
        prop_assert!(used.bytes_max <= FIXED_BYTES, "{used:?}");
    }
}
