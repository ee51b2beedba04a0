//! Reads the certificates and keys of PEM files (RFC 7468).
//!
//! The content of a block decides what it is, because Go programs write keys and CA files with any
//! label and never notice. The label only chooses among several candidates, as it does in etcd. As
//! in Go's encoding/pem, a block may begin with headers, and a damaged block is skipped.

use std::path::Path;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::der::Decode as _;
use x509_cert::der::asn1::AnyRef;

use super::TlsError;
use super::rejection::cut;
use super::terms::Terms;
use crate::limits::LogLimit;

const CERTIFICATE: &str = "CERTIFICATE";

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Every handshake reads the files again, so each file causes one warning an hour.
static SKIPPED_BLOCKS: LogLimit<3600> = LogLimit::new();

pub(super) struct PemBlock {
    pub(super) label: String,
    pub(super) der: Vec<u8>,
    /// False for the sloppy forms that Go skips: text after the end marker, lines that end with only
    /// a carriage return, or base64 without its padding.
    is_readable_by_go: bool,
}

/// The blocks of a file, in their order.
#[derive(Default)]
pub(super) struct PemFile {
    pub(super) blocks: Vec<PemBlock>,
    /// The labels of the blocks that are cut off, or are not base64.
    pub(super) damaged: Vec<String>,
}

/// The certificates of a CA file. etcd ignores the labels, and parses each block as a certificate
/// (client/pkg/tlsutil/tlsutil.go, `NewCertPool`).
pub(super) fn authorities(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    certificates_among(read_blocks(path)?, path)
}

/// The chain of a server or a client, leaf first.
pub(super) fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut blocks = read_blocks(path)?;
    prefer(&mut blocks, |label| label == CERTIFICATE);
    certificates_among(blocks, path)
}

/// The first key in PKCS #8, PKCS #1 or SEC 1.
pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let mut blocks = read_blocks(path)?;
    prefer(&mut blocks, |label| label.ends_with("PRIVATE KEY"));

    let mut labels = Vec::new();
    for block in blocks {
        if let Ok(key) = PrivateKeyDer::try_from(block.der) {
            return Ok(key);
        }
        labels.push(cut(&block.label));
    }

    let found = match labels.first() {
        Some(label) => format!("its PEM block {label:?} is encrypted, or is not a private key"),
        None => "it has no complete PEM block".to_owned(),
    };
    Err(TlsError::Key {
        path: path.to_owned(),
        problem: format!("{found}; give an unencrypted key in PKCS #8, PKCS #1 or SEC 1"),
    })
}

pub(super) fn read_bytes(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::File {
        path: path.to_owned(),
        source: rustls::pki_types::pem::Error::Io(error),
    })
}

fn read_blocks(path: &Path) -> Result<Vec<PemBlock>, TlsError> {
    let file = PemFile::parse(&read_bytes(path)?);
    for label in &file.damaged {
        warn_of_skipped(path, label, "it is cut off, or is not valid base64");
    }
    Ok(file.blocks)
}

/// If some blocks have the usual label, drops the others. etcd would use only those.
fn prefer(blocks: &mut Vec<PemBlock>, is_usual: fn(&str) -> bool) {
    if blocks.iter().any(|block| is_usual(&block.label)) {
        blocks.retain(|block| is_usual(&block.label));
    }
}

fn certificates_among(
    blocks: Vec<PemBlock>,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut certificates = Vec::new();
    for block in blocks {
        // A malformed block with the usual label is kept, so that its user reports the reason.
        if block.label == CERTIFICATE || block.is_certificate() {
            certificates.push(block.der.into());
        } else if block.label.ends_with(CERTIFICATE) {
            let reason = "it is malformed, or has OpenSSL's trust settings";
            warn_of_skipped(path, &cut(&block.label), reason);
        }
    }

    if certificates.is_empty() {
        return Err(TlsError::NoCertificate(path.to_owned()));
    }
    Ok(certificates)
}

fn warn_of_skipped(path: &Path, label: &str, reason: &str) {
    let file = path.display().to_string();
    if SKIPPED_BLOCKS.is_due_for(&file) {
        tracing::warn!(
            file,
            label,
            reason,
            "skipped a PEM block; repair or remove it"
        );
    }
}

impl PemBlock {
    /// Whether Go would read this block as a certificate. Nothing may follow the certificate:
    /// OpenSSL appends trust settings there, which can forbid its use as a CA.
    fn is_certificate(&self) -> bool {
        let is_one_value = AnyRef::from_der(&self.der).is_ok();
        self.is_readable_by_go && is_one_value && Terms::read(&self.der).is_ok()
    }

    /// `text` begins after the first line of the block, and ends before the next block.
    fn decode(label: &str, text: &str) -> Option<PemBlock> {
        let end_marker = format!("-----END {label}-----");
        let mut base64 = String::new();
        let mut is_in_headers = true;
        let mut is_readable_by_go = true;

        for line in text.split_inclusive(['\n', '\r']) {
            is_readable_by_go &= !line.ends_with('\r');
            if let Some(rest) = line.strip_prefix(&end_marker) {
                is_readable_by_go &= rest.trim_ascii().is_empty() && base64.len().is_multiple_of(4);
                return Some(PemBlock {
                    label: label.to_owned(),
                    der: BASE64.decode(base64).ok()?,
                    is_readable_by_go,
                });
            }
            is_in_headers &= line.contains(':');
            if !is_in_headers {
                base64.extend(line.split_ascii_whitespace());
            }
        }
        None
    }
}

impl PemFile {
    /// A block begins at the start of a line, so one that is indented or commented out is no block.
    pub(super) fn parse(bytes: &[u8]) -> PemFile {
        let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
        let mut sections: Vec<(&str, String)> = Vec::new();
        for line in text.split_inclusive(['\n', '\r']) {
            if let Some(rest) = line.strip_prefix("-----BEGIN ") {
                sections.push((rest.trim_ascii_end(), String::new()));
            } else if let Some((_, body)) = sections.last_mut() {
                body.push_str(line);
            }
        }

        let mut file = PemFile::default();
        for (opening, body) in sections {
            let label = opening.strip_suffix("-----");
            match label.and_then(|label| PemBlock::decode(label, &body)) {
                Some(block) => file.blocks.push(block),
                None => file.damaged.push(cut(label.unwrap_or_default())),
            }
        }
        file
    }
}
