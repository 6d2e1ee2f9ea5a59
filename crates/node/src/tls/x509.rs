//! Reads the names and the end of a certificate, to show them and to warn in time.
//!
//! Rustls alone decides which certificates are valid, and it does not return these values. Nothing here is a check.

use std::{net::IpAddr, ops::Range};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tidemill_types::Timestamp;

use crate::clock;

const DAY_MICROS: i64 = 24 * 60 * 60 * 1_000_000;

/// What a certificate says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The names and addresses for which the certificate is valid.
    pub names: Vec<String>,
    /// The last moment at which the certificate is valid.
    pub ends: Timestamp,
}

/// The object identifier 2.5.29.17 of the extension that contains the names.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
const EXTENSIONS: u8 = 0xa3;
/// Positions in the signed part of a certificate (RFC 5280, section 4.1).
const ISSUER: usize = 3;
const VALIDITY: usize = 4;
const SUBJECT: usize = 5;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

impl Summary {
    /// Reads the first certificate of a PEM file. Returns `None` if there is none.
    #[must_use]
    pub fn of_pem(pem: &str) -> Option<Self> {
        Self::of(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
    }

    /// Does the same, but the summary ends as soon as an intermediate certificate in the file does, or the authority that has
    /// signed the chain. `authorities` is in PEM format too.
    #[must_use]
    pub fn of_chain(pem: &str, authorities: &str) -> Option<Self> {
        let chain = super::certificates(pem.as_bytes()).ok()?;
        let authorities = super::certificates(authorities.as_bytes()).unwrap_or_default();
        Some(Self {
            ends: end_of_chain(&chain, &authorities)?,
            ..Self::of(chain.first()?)?
        })
    }

    /// Returns for how many whole days the certificate is still valid. Negative if it has ended.
    #[must_use]
    pub fn days_left(&self) -> i64 {
        (self.ends.0 - clock::now().0).div_euclid(DAY_MICROS)
    }

    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, end) = elements(field(certificate, VALIDITY)?).nth(1)?;
        let extensions = fields(certificate)?.find(|(tag, _)| *tag == EXTENSIONS);
        Some(Self {
            names: extensions
                .and_then(|(_, list)| names(list))
                .unwrap_or_default(),
            ends: time(end)?,
        })
    }
}

/// Returns when a chain stops being valid: with the first of its certificates, or with the authority that has signed it.
pub(super) fn end_of_chain(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> Option<Timestamp> {
    let end = |certificate| Some(Summary::of(certificate)?.ends);
    let issuer = field(chain.last()?, ISSUER)?;
    let signers = authorities
        .iter()
        .filter(|authority| field(authority, SUBJECT) == Some(issuer));
    // An authority may be there twice, because it was renewed.
    chain
        .iter()
        .filter_map(end)
        .chain(signers.filter_map(end).max())
        .min()
}

/// Returns the field at this position in the signed part of a certificate.
fn field<'a>(certificate: &'a CertificateDer<'_>, position: usize) -> Option<&'a [u8]> {
    Some(fields(certificate)?.nth(position)?.1)
}

/// Returns the tag and the content of each field in the signed part of a certificate.
fn fields(certificate: &[u8]) -> Option<impl Iterator<Item = (u8, &[u8])>> {
    let (_, certificate) = elements(certificate).next()?;
    let (_, signed) = elements(certificate).next()?;
    Some(elements(signed))
}

fn names(extensions: &[u8]) -> Option<Vec<String>> {
    let (_, extensions) = elements(extensions).next()?;
    let (_, value) = elements(extensions).find_map(|(_, extension)| {
        // The identifier, optionally whether the extension is critical, and the value.
        let mut parts = elements(extension);
        let (_, identifier) = parts.next()?;
        parts.last().filter(|_| identifier == SUBJECT_ALT_NAME)
    })?;
    let (_, names) = elements(value).next()?;
    let names = elements(names).filter_map(|(tag, name)| match tag {
        DNS_NAME => String::from_utf8(name.to_vec()).ok(),
        IP_ADDRESS => address(name).map(|address| address.to_string()),
        _ => None,
    });
    Some(names.collect())
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    short
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Returns the tag and the content of each element in an encoded list (ASN.1 DER). Ends at the first malformed one.
fn elements(mut der: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, rest) = der.split_first()?;
        let (first, rest) = rest.split_first()?;
        let (len, rest) = if *first < 0x80 {
            (usize::from(*first), rest)
        } else {
            // The length itself has this number of bytes.
            let (len, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            let len = len
                .iter()
                .fold(0_usize, |len, byte| len << 8 | usize::from(*byte));
            (len, rest)
        };
        let (content, rest) = rest.split_at_checked(len)?;
        der = rest;
        Some((*tag, content))
    })
}

/// Reads a time such as `20500101000000Z`. Until 2049, certificates write the year with two digits.
fn time(text: &[u8]) -> Option<Timestamp> {
    let text = str::from_utf8(text).ok()?;
    let century = match text.len() {
        13 if text < "50" => "20",
        13 => "19",
        _ => "",
    };
    let text = format!("{century}{text}");
    let number = |digits: Range<usize>| text.get(digits)?.parse::<i64>().ok();
    let (year, month, day) = (number(0..4)?, number(4..6)?, number(6..8)?);
    let seconds = number(8..10)? * 3_600 + number(10..12)? * 60 + number(12..14)?;
    // The inverse of the calculation in `Timestamp`: years begin in March, so that a leap day is the last day.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    let days = 365 * year + year / 4 - year / 100 + year / 400 + day_of_year - 719_468;
    Some(Timestamp((days * 86_400 + seconds) * 1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_read_with_and_without_its_century() {
        for (text, want) in [
            ("700101000000Z", "1970-01-01T00:00:00.000000Z"),
            ("000229000001Z", "2000-02-29T00:00:01.000000Z"),
            ("261121025959Z", "2026-11-21T02:59:59.000000Z"),
            ("20500301000000Z", "2050-03-01T00:00:00.000000Z"),
        ] {
            let read = time(text.as_bytes()).expect(text);
            assert_eq!(read.to_string(), want);
        }
        for malformed in ["", "2611", "26112102595xZ"] {
            assert_eq!(time(malformed.as_bytes()), None, "{malformed}");
        }
    }

    #[test]
    fn malformed_certificate_has_no_summary() {
        for der in [&b""[..], &[0x30], &[0x30, 0x84], &[0x30, 0x03, 0x30, 0x01]] {
            assert_eq!(Summary::of(&CertificateDer::from(der)), None, "{der:x?}");
        }
    }
}
