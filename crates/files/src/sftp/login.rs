//! Connects to an SSH server. No user name and no secret is sent before the server has proved its key.

use std::{
    net::{Shutdown, TcpStream},
    sync::Arc,
};

use russh::{
    AlgorithmKind, ChannelMsg, ChannelStream,
    client::{self, Config, Handle, Msg},
    kex,
    keys::{self, Algorithm, HashAlg, PrivateKeyWithHashAlg, PublicKeyOrCertificate},
};
use secrecy::{ExposeSecret, SecretString};
use serde_json::json;
use tidemill_connector::{Endpoint, Fault, Login};

use crate::faults;

const NO_RSA: &str =
    "RSA keys are not supported, because their library can leak them (RUSTSEC-2023-0071)";

/// A session ends if the server has accepted no bytes for this time.
#[cfg(target_os = "linux")]
const STALLED_MS: u32 = 90_000;

/// A session that has logged in.
pub struct Ssh {
    handle: Handle<HostKey>,
    _socket: Closing,
}

/// Closes the socket when it is dropped. The library's task would otherwise wait for a silent server for ever.
struct Closing(TcpStream);

/// The fingerprint that the server's key must have.
struct HostKey(String);

#[derive(Debug)]
struct Refusal(Fault);

impl Ssh {
    pub async fn connect(endpoint: &Endpoint) -> Result<Self, Fault> {
        let no_host = || {
            Fault::connection("`baseUrl` must name a server, such as `sftp://files.example/out`")
        };
        let host = endpoint.url.host_str().ok_or_else(no_host)?;
        let socket = endpoint
            .client
            .connect(host, endpoint.url.port().unwrap_or(22))
            .await?;
        let socket = socket.into_std().map_err(faults::lost)?;
        // The library sends no keep-alive while it cannot write, so the kernel must end an upload that stands still.
        #[cfg(target_os = "linux")]
        rustix::net::sockopt::set_tcp_user_timeout(&socket, STALLED_MS).map_err(faults::lost)?;
        let closing = Closing(socket.try_clone().map_err(faults::lost)?);
        let socket = tokio::net::TcpStream::from_std(socket).map_err(faults::lost)?;

        let mut config = Config::default();
        // A hostile server could otherwise open many channels.
        config.max_channels = 1;
        // A firewall may forget an open session. After three requests without an answer it ends, and the steps get a new one.
        config.keepalive_interval = Some(std::time::Duration::from_secs(15));
        // Servers in FIPS mode have no Curve25519.
        let nist = [
            kex::ECDH_SHA2_NISTP256,
            kex::ECDH_SHA2_NISTP384,
            kex::ECDH_SHA2_NISTP521,
        ];
        config.preferred.kex.to_mut().extend(nist);
        let connected = client::connect_stream(
            Arc::new(config),
            socket,
            HostKey(endpoint.host_key.trim().to_owned()),
        );
        let mut handle = connected.await.map_err(|Refusal(fault)| fault)?;
        let (user, answer) = match &endpoint.login {
            Login::Password { user, password } => (
                user,
                handle
                    .authenticate_password(user, password.expose_secret())
                    .await,
            ),
            Login::Key { user, key } if !user.is_empty() => (
                user,
                handle.authenticate_publickey(user, private_key(key)?).await,
            ),
            _ => {
                return Err(Fault::connection(
                    "SFTP needs `auth` of the type `basic` or `key`, with a `username`",
                ));
            }
        };
        match answer.map_err(faults::lost)? {
            client::AuthResult::Success => Ok(Self {
                handle,
                _socket: closing,
            }),
            // The library reports a closed socket like a refusal.
            client::AuthResult::Failure {
                remaining_methods, ..
            } if remaining_methods.is_empty() && handle.is_closed() => {
                Err(faults::lost("the server has closed it during the login"))
            }
            client::AuthResult::Failure { .. } => {
                let message = format!("the server has refused the login of {user:?}; check `auth`");
                Err(faults::failed("LOGIN_REFUSED", message))
            }
        }
    }

    pub async fn open_sftp(&self) -> Result<ChannelStream<Msg>, Fault> {
        let mut channel = self
            .handle
            .channel_open_session()
            .await
            .map_err(faults::lost)?;
        channel
            .request_subsystem(true, "sftp")
            .await
            .map_err(faults::lost)?;
        loop {
            match channel.wait().await {
                Some(ChannelMsg::Success) => return Ok(channel.into_stream()),
                Some(ChannelMsg::Failure) => {
                    return Err(Fault::connection("the server offers SSH, but not SFTP"));
                }
                Some(_) => {}
                None => return Err(faults::lost("the server has closed it after the login")),
            }
        }
    }

    pub fn is_open(&self) -> bool {
        !self.handle.is_closed()
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

impl client::Handler for HostKey {
    type Error = Refusal;

    async fn check_server_key(&mut self, key: &PublicKeyOrCertificate) -> Result<bool, Refusal> {
        let found = key.public_key().fingerprint(HashAlg::Sha256).to_string();
        let message = match self.0.as_str() {
            expected if expected == found => return Ok(true),
            "" => format!(
                "the connection has no `hostKey`; if the server's owner confirms it, set `hostKey: {found}`"
            ),
            _ => format!(
                "the server's key is {found}, which is not `hostKey`; ask its owner before you change that"
            ),
        };
        let fault = faults::failed("HOST_KEY_UNKNOWN", message);
        Err(Refusal(fault.with_details(json!({"hostKey": found}))))
    }
}

impl From<russh::Error> for Refusal {
    fn from(error: russh::Error) -> Self {
        Self(match error {
            russh::Error::NoCommonAlgo {
                kind: AlgorithmKind::Key,
                ..
            } => Fault::connection(format!(
                "the server needs an ed25519 or ECDSA host key: {NO_RSA}"
            )),
            russh::Error::NoCommonAlgo { theirs, .. } => Fault::connection(format!(
                "the server offers only algorithms that are not supported: {}",
                faults::short(theirs.join(", "))
            )),
            other => faults::lost(other),
        })
    }
}

fn private_key(text: &SecretString) -> Result<PrivateKeyWithHashAlg, Fault> {
    let reason = match keys::decode_secret_key(text.expose_secret(), None) {
        Ok(key)
            if matches!(
                key.algorithm(),
                Algorithm::Ed25519 | Algorithm::Ecdsa { .. }
            ) =>
        {
            return Ok(PrivateKeyWithHashAlg::new(Arc::new(key), None));
        }
        Ok(key) if key.algorithm().is_rsa() => NO_RSA,
        Err(keys::Error::UnsupportedKeyType {
            key_type_string, ..
        }) if key_type_string == "RSA" => NO_RSA,
        _ => "the key must be a private ed25519 or ECDSA key of OpenSSH, without a passphrase",
    };
    Err(Fault::connection(format!(
        "{reason}; create a key with `ssh-keygen -t ed25519 -N ''`"
    )))
}
