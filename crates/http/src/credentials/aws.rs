//! Signs requests to AWS (Signature Version 4). The rules are in AWS's documentation under "Create a signed AWS API
//! request".

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{HeaderMap, Method, header::AUTHORIZATION};
use secrecy::{ExposeSecret as _, SecretString};
use sha2::{Digest as _, Sha256};
use tidemill_types::Timestamp;
use url::{Position, Url};

use crate::{location::encoded, request::set_header};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Keys for AWS, and for services that use AWS's signatures.
#[derive(Clone)]
pub struct AwsKeys {
    /// The id of the access key.
    pub access_key_id: String,
    /// The secret access key.
    pub secret_access_key: SecretString,
    /// The session token of temporary keys.
    pub session_token: Option<SecretString>,
    /// The region, such as `eu-central-1`. It is never guessed from the host.
    pub region: String,
    /// The service, such as `s3` or `execute-api`.
    pub service: String,
    /// Returns the time for a signature. AWS rejects one that is wrong by some minutes.
    pub clock: fn() -> Timestamp,
}

/// Signs a request. Nothing may change afterwards.
pub(crate) fn sign(
    keys: &AwsKeys,
    method: &Method,
    url: &mut Url,
    headers: &mut HeaderMap,
    body: &[u8],
) -> Result<(), String> {
    // AWS compares the signature with the strictly encoded forms of the path and the query, so the request uses these.
    let path = strictly_encoded(url.path());
    url.set_path(&path);
    let query = sorted_query(url);
    url.set_query((!query.is_empty()).then_some(&*query));

    let body_hash = HEXLOWER.encode(&Sha256::digest(body));
    // S3 does not encode the path a second time, and requires the hash of the body.
    let is_s3 = keys.service == "s3";
    let path = if is_s3 {
        path
    } else {
        path.replace('%', "%25")
    };
    let time = basic_format((keys.clock)());
    set_header(headers, "x-amz-date", &time)?;
    if is_s3 {
        set_header(headers, "x-amz-content-sha256", &body_hash)?;
    }
    if let Some(token) = &keys.session_token {
        set_header(headers, "x-amz-security-token", token.expose_secret())?;
    }
    let host = url[Position::BeforeHost..Position::AfterPort].to_owned();
    let mut signed = BTreeMap::from([("host", host)]);
    for (name, value) in &*headers {
        let name = name.as_str();
        if name == "content-type" || name.starts_with("x-amz-") {
            let value = String::from_utf8_lossy(value.as_bytes());
            let words: Vec<&str> = value.split_whitespace().collect();
            signed.insert(name, words.join(" "));
        }
    }
    let parts = [method.as_str(), &path, &query];
    let authorization = authorization(keys, &time, parts, &signed, &body_hash);
    set_header(headers, AUTHORIZATION.as_str(), &authorization)
}

/// Returns the value of the `Authorization` header. `parts` are the method, the path and the query.
fn authorization(
    keys: &AwsKeys,
    time: &str,
    parts: [&str; 3],
    headers: &BTreeMap<&str, String>,
    body_hash: &str,
) -> String {
    let names = headers.keys().copied().collect::<Vec<_>>().join(";");
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}\n"));
    let request = format!(
        "{}\n{}\n{names}\n{body_hash}",
        parts.join("\n"),
        lines.collect::<String>()
    );
    let (date, _) = time.split_at(8);
    let scope = format!("{date}/{}/{}/aws4_request", keys.region, keys.service);
    let request_hash = HEXLOWER.encode(&Sha256::digest(request));
    let text = format!("{ALGORITHM}\n{time}\n{scope}\n{request_hash}");
    let secret = format!("AWS4{}", keys.secret_access_key.expose_secret());
    let key = [date, &keys.region, &keys.service, "aws4_request"]
        .into_iter()
        .fold(secret.into_bytes(), |key, part| hmac(&key, part));
    let signature = HEXLOWER.encode(&hmac(&key, &text));
    let id = &keys.access_key_id;
    format!("{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}")
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

/// Formats a time as `20150830T123600Z`.
fn basic_format(time: Timestamp) -> String {
    let text = time.to_string();
    let (seconds, _) = text.split_at("2015-08-30T12:36:00".len());
    format!("{}Z", seconds.replace(['-', ':'], ""))
}

/// Encodes the characters that URLs allow in a path, but AWS's rules do not. Keeps what is encoded already.
fn strictly_encoded(path: &str) -> String {
    let parts = path.split_inclusive(['/', '%']);
    let encoded = parts.map(|part| match part.char_indices().next_back() {
        Some((at, end @ ('/' | '%'))) => format!("{}{end}", encoded(&part[..at])),
        _ => encoded(part),
    });
    encoded.collect()
}

/// Returns the query of a URL, encoded by AWS's rules and sorted.
fn sorted_query(url: &Url) -> String {
    let mut pairs: Vec<(String, String)> = url
        .query_pairs()
        .map(|(name, value)| (encoded(&name), encoded(&value)))
        .collect();
    pairs.sort();
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join("&")
}
