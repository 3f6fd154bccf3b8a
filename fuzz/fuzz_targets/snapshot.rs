//! Fuzzes the parsers of a snapshot file and of an S3 listing. The first byte selects the parser.
#![no_main]

use std::path::Path;

use libfuzzer_sys::fuzz_target;

const HEADER: &str = "age-encryption.org/v1\n-> scrypt AAAAAAAAAAAAAAAAAAAAAA 10\n\
    AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n--- AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n";

const LISTING: &str = r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Contents><Key>f/a.snapshot</Key><LastModified>2027-01-01T00:00:00Z</LastModified><Size>1</Size></Contents><NextContinuationToken>t</NextContinuationToken></ListBucketResult>"#;

/// The two JSON lines that precede the state.
const LINES: &str = concat!(
    r#"{"format":1,"formatLevel":4,"clusterId":"0101010101010101010101010101010101010101010101010101010101010101","#,
    r#""epoch":1,"member":"n1","members":["n1"],"version":"","createdMs":0,"logIndex":0,"revision":0,"keys":0,"confirmed":true}"#,
    "\n",
    r#"{"memberKey":"0101010101010101010101010101010101010101010101010101010101010101","peers":"","clusterKeys":"#,
    r#"{"authorityPem":"","sealingKeys":"","info":{"authorityCertificatePem":"","serviceCidr":"","podCidr":""}}}"#,
    "\n",
);

fn seeds() -> Vec<Vec<u8>> {
    let state = "\x04\0\0\0\0\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0\x01";
    let seeds = [
        format!("\0{HEADER}"),
        format!("\x01{LISTING}"),
        format!("\x02{LINES}{state}"),
        format!("\x03{state}"),
    ];
    seeds.map(String::into_bytes).to_vec()
}

fn check_plaintext(plaintext: &[u8]) {
    match engenho_backup::inspect_plaintext(plaintext, Path::new("f")) {
        Ok(manifest) => assert!(manifest.format <= 1 && manifest.members.len() <= plaintext.len()),
        Err(error) => assert!(error.to_string().len() < 4096),
    }
}

fuzz_target!(init: engenho_fuzz::seed_corpus(seeds()), |data: &[u8]| {
    let Some((selector, input)) = data.split_first() else { return };
    match selector % 4 {
        0 => {
            // Only the beginning of a file decides.
            let work = engenho_backup::work_factor(input);
            assert_eq!(work, engenho_backup::work_factor(&input[..input.len().min(256)]));
            assert!(work.is_none() || input.starts_with(b"age-encryption.org/v1\n-> scrypt "));
        }
        1 => {
            if let Ok(page) = engenho_s3::parse_listing(&String::from_utf8_lossy(input), "b", "f/", "snapshot") {
                assert!(page.objects.len() <= input.len() / 20);
                assert!(page.objects.iter().all(|object| !object.name.contains('/') && object.name.len() <= 1024));
            }
        }
        2 => check_plaintext(input),
        _ => check_plaintext(&[LINES.as_bytes(), input].concat()),
    }
});
