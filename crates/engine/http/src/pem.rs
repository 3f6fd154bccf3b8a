//! Certificate files as editors, shells and browsers save them.

use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::Error;

const FILE_BYTES_MAX: u64 = 16 << 20;

/// Returns well-formed PEM for text that is indented, or joined from several files.
pub fn normalize(saved: &[u8]) -> Vec<u8> {
    // Each of the files may have had a byte order mark, and no final line break.
    let text = foundation::text::decode_lossy(saved)
        .replace('\u{feff}', "")
        .replace("CERTIFICATE----------BEGIN ", "CERTIFICATE-----\n-----BEGIN ");
    let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| line.bytes().chain([b'\n'])).collect()
}

/// Returns the certificates in PEM, without damaged ones, or the one certificate in DER.
pub fn certificates(saved: &[u8]) -> Vec<CertificateDer<'static>> {
    let der = CertificateDer::from(saved);
    if RootCertStore::empty().add(der.clone()).is_ok() {
        return vec![der.into_owned()];
    }
    CertificateDer::pem_slice_iter(&normalize(saved)).flatten().collect()
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    foundation::input::read(path, FILE_BYTES_MAX).map_err(|cause| Error::Read {
        path: path.to_owned(),
        cause,
    })
}

pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = certificates(&read(path)?);
    if found.is_empty() {
        return Err(Error::NoCertificates(path.to_owned()));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_found_however_they_were_saved() {
        let made = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let pem = made.cert.pem();
        let marked = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
        for (saved, count) in [
            (marked.clone().into_bytes(), 1),
            (marked.encode_utf16().flat_map(u16::to_le_bytes).collect(), 1),
            (marked.encode_utf16().flat_map(u16::to_be_bytes).collect(), 1),
            (format!("  {}", pem.replace('\n', "\n  ")).into_bytes(), 1),
            (format!("{}{marked}", pem.trim_end()).into_bytes(), 2),
            (format!("{}{pem}", made.signing_key.serialize_pem()).into_bytes(), 1),
            (made.cert.der().to_vec(), 1),
            (format!("# {pem}").into_bytes(), 0),
            (b"\xff\xfe0".to_vec(), 0),
        ] {
            assert_eq!(certificates(&saved), vec![made.cert.der().clone(); count]);
        }
    }
}
