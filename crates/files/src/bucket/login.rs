//! Builds the client of a bucket.
//!
//! Each builder must get credentials. Without them, it would take those of this machine, from files or from a metadata
//! service, and every tenant could use them.

use std::{sync::Arc, time::Duration};

use object_store::{
    RetryConfig, StaticCredentialProvider,
    aws::{AmazonS3Builder, AwsCredential},
    azure::{AzureAccessKey, AzureCredential, MicrosoftAzureBuilder},
    gcp::{GcpCredential, GoogleCloudStorageBuilder},
    path::Path,
};
use secrecy::ExposeSecret;
use tidemill_connector::{Endpoint, Fault, Login};

use super::{Objects, transport::Transport};

/// Returns the client, and the prefix of all keys.
pub(super) fn open(
    endpoint: &Endpoint,
    transport: Transport,
) -> Result<(Box<dyn Objects>, String), Fault> {
    let host = name(
        "the first name in `baseUrl`",
        endpoint.url.host_str().unwrap_or_default(),
    )?;
    if endpoint.url.port().is_some() {
        return Err(Fault::connection(
            "`baseUrl` names the bucket and has no port; set `endpoint` for another server",
        ));
    }
    let path = Path::from_url_path(endpoint.url.path());
    let path =
        path.map_err(|_| Fault::connection("the prefix in `baseUrl` is not a valid path"))?;
    let (path, address) = (path.as_ref(), address(endpoint)?);
    let (objects, prefix) = match endpoint.url.scheme() {
        "s3" => (s3(endpoint, host, address, transport)?, path),
        "gs" => (google(endpoint, host, address, transport)?, path),
        _ => {
            let (container, prefix) = path.split_once('/').unwrap_or((path, ""));
            let container = name("the container in `azure://account/container`", container)?;
            (
                azure(endpoint, host, container, address, transport)?,
                prefix,
            )
        }
    };
    Ok((objects, prefix.to_owned()))
}

fn s3(
    endpoint: &Endpoint,
    bucket: &str,
    address: Option<&str>,
    transport: Transport,
) -> Result<Box<dyn Objects>, Fault> {
    let Login::Aws(keys) = &endpoint.login else {
        return Err(Fault::connection(
            "`s3://` needs `auth` of the type `awsSigV4`",
        ));
    };
    let token = keys
        .session_token
        .as_ref()
        .map(|token| header(token.expose_secret()));
    let credential = AwsCredential {
        key_id: header(&keys.access_key_id)?,
        secret_key: keys.secret_access_key.expose_secret().to_owned(),
        token: token.transpose()?,
    };
    let builder = AmazonS3Builder::new()
        .with_credentials(Arc::new(StaticCredentialProvider::new(credential)))
        .with_skip_signature(true)
        .with_http_connector(transport.signing_with(keys))
        .with_retry(retry())
        .with_region(name("`auth.region`", &keys.region)?)
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true);
    let builder = match address {
        Some(address) => builder.with_endpoint(address),
        // The certificate of AWS does not cover names with dots.
        None => builder.with_virtual_hosted_style_request(!bucket.contains('.')),
    };
    Ok(Box::new(builder.build().map_err(Fault::connection)?))
}

fn azure(
    endpoint: &Endpoint,
    account: &str,
    container: &str,
    address: Option<&str>,
    transport: Transport,
) -> Result<Box<dyn Objects>, Fault> {
    let credential = match &endpoint.login {
        Login::Key { key, .. } => AzureCredential::AccessKey(
            AzureAccessKey::try_new(key.expose_secret().trim()).map_err(|_| {
                Fault::connection("the key of a storage account must be base64, as Azure shows it")
            })?,
        ),
        Login::Token { token, .. } => AzureCredential::BearerToken(header(token.expose_secret())?),
        _ => {
            return Err(Fault::connection(
                "`azure://` needs `auth` of the type `key`, `token` or `oauth2`",
            ));
        }
    };
    let mut builder = MicrosoftAzureBuilder::new()
        .with_credentials(Arc::new(StaticCredentialProvider::new(credential)))
        .with_http_connector(transport)
        .with_retry(retry())
        .with_account(account)
        .with_container_name(container);
    if let Some(address) = address {
        builder = builder.with_endpoint(address.to_owned());
    }
    Ok(Box::new(builder.build().map_err(Fault::connection)?))
}

fn google(
    endpoint: &Endpoint,
    bucket: &str,
    address: Option<&str>,
    transport: Transport,
) -> Result<Box<dyn Objects>, Fault> {
    let Login::Token { token, .. } = &endpoint.login else {
        return Err(Fault::connection(
            "`gs://` needs `auth` of the type `token` or `oauth2`",
        ));
    };
    let bearer = header(token.expose_secret())?;
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_credentials(Arc::new(StaticCredentialProvider::new(GcpCredential {
            bearer,
        })))
        .with_http_connector(transport)
        .with_retry(retry())
        .with_bucket_name(bucket);
    if let Some(address) = address {
        builder = builder.with_base_url(address);
    }
    Ok(Box::new(builder.build().map_err(Fault::connection)?))
}

/// Returns the address of a store that imitates the one that the scheme names.
fn address(endpoint: &Endpoint) -> Result<Option<&str>, Fault> {
    let Some(url) = &endpoint.store_url else {
        return Ok(None);
    };
    if !url.username().is_empty()
        || url.password().is_some()
        || url.query().is_some()
        || url.fragment().is_some()
    {
        return Err(Fault::connection(
            "`endpoint` must have no user, no query and no fragment",
        ));
    }
    match (url.scheme(), endpoint.is_plain) {
        ("https", _) | ("http", true) => Ok(Some(url.as_str().trim_end_matches('/'))),
        _ => Err(Fault::connection(
            "`endpoint` must begin with `https://`; `http://` needs `tls: {disabled: true}`",
        )),
    }
}

/// Repeats a failed request twice, so that one hiccup does not restart a long copy. The step does all other retries.
fn retry() -> RetryConfig {
    RetryConfig {
        max_retries: 2,
        retry_timeout: Duration::from_secs(60),
        ..RetryConfig::default()
    }
}

/// Checks a name that becomes a part of a URL.
fn name<'a>(what: &str, text: &'a str) -> Result<&'a str, Fault> {
    let is_allowed = |one: char| one.is_ascii_alphanumeric() || "-_.".contains(one);
    if text.len() > 255
        || !text.starts_with(|one: char| one.is_ascii_alphanumeric())
        || !text.chars().all(is_allowed)
    {
        return Err(Fault::connection(format!(
            "{what} must be a name of letters, digits, `-`, `_` and `.`"
        )));
    }
    Ok(text)
}

/// Checks a credential that becomes a header. The library panics on an invalid one.
fn header(text: &str) -> Result<String, Fault> {
    if text.is_empty() || !text.chars().all(|one| one.is_ascii_graphic()) {
        return Err(Fault::connection(
            "a key id or a token in `auth` is empty, or contains a space or a line break",
        ));
    }
    Ok(text.to_owned())
}
