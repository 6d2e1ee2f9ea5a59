//! Reads addresses, with or without a name.

use lettre::Address;
use tidemill_connector::Fault;
use tidemill_types::limits::MAIL_HEADER_BYTES_MAX;
use url::Host;

/// An address, and the name of its owner.
pub(crate) struct Mailbox {
    /// May be empty.
    pub name: String,
    /// Its domain is ASCII. It contains no space, quote or bracket, so commands and headers can contain it as it is.
    pub address: Address,
}

impl Mailbox {
    /// Reads `ada@example.com` or `Ada <ada@example.com>`.
    pub fn read(field: &str, text: &str) -> Result<Self, Fault> {
        check_header(field, text)?;
        let text = text.trim();
        let parts = text.strip_suffix('>').and_then(|rest| rest.split_once('<'));
        let (name, address) = parts.unwrap_or(("", text));
        match (
            read_name(name.trim(), address),
            read_address(address.trim()),
        ) {
            (Some(name), Some(address)) => {
                check_no_encoded_word(field, address.user())?;
                Ok(Self { name, address })
            }
            _ => Err(Fault::field(
                field,
                format!(
                    "{text:?} is not one address. Write `ada@example.com` or `Ada <ada@example.com>`, \
                     and a list for several addresses"
                ),
            )),
        }
    }
}

/// Checks a text that becomes part of a header. A line break would begin another header.
pub(crate) fn check_header(field: &str, text: &str) -> Result<(), Fault> {
    if text.len() > MAIL_HEADER_BYTES_MAX {
        let reason = format!("may have at most {MAIL_HEADER_BYTES_MAX} bytes");
        return Err(Fault::field(field, reason));
    }
    if text.contains(|c: char| c.is_control() && c != '\t') {
        let reason = "must be one line without control characters";
        return Err(Fault::field(field, reason));
    }
    Ok(())
}

/// Checks a text for a place where RFC 2047 forbids encoded words. Many readers decode them there anyway, and no
/// escape works for all of them.
pub(crate) fn check_no_encoded_word(field: &str, text: &str) -> Result<(), Fault> {
    if text.contains("=?") {
        let reason = "cannot contain `=?`, because mail programs would decode it to another text";
        return Err(Fault::field(field, reason));
    }
    Ok(())
}

fn read_name(name: &str, address: &str) -> Option<String> {
    let quoted = name.strip_prefix('"').and_then(|n| n.strip_suffix('"'));
    match quoted {
        Some(name) if !name.replace("\\\"", "").contains('"') => Some(name.replace("\\\"", "\"")),
        // In `ada@example.com, Bob <bob@example.com>`, Ada would become part of Bob's name and get no mail.
        _ if name.contains('@') && name != address => None,
        _ => Some(name.to_owned()),
    }
}

fn read_address(text: &str) -> Option<Address> {
    let (user, domain) = text.split_once('@')?;
    let is_in_user = |c: char| {
        let is_foreign = !c.is_ascii() && !c.is_whitespace();
        c.is_ascii_alphanumeric() || ".!#$%&'*+-/=?^_`{|}~".contains(c) || is_foreign
    };
    // With its ASCII form, a domain such as `bücher.example` works on servers without SMTPUTF8 too.
    let Ok(Host::Domain(ascii)) = Host::parse(domain) else {
        return None;
    };
    let is_in_domain = |c: char| c.is_ascii_alphanumeric() || ".-".contains(c);
    let is_domain = ascii.chars().all(is_in_domain) && !domain.contains('%');
    if !is_domain || !user.chars().all(is_in_user) {
        return None;
    }
    Address::new(user, ascii).ok()
}
