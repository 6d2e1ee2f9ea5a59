//! The dialogue with a mail server: greeting, TLS, login and one mail.

use std::{net::IpAddr, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use secrecy::ExposeSecret;
use tidemill_connector::{Endpoint, Fault, Login, Verdict};
use tokio::time::{Instant, timeout_at};

use crate::{
    draft::Envelope,
    wire::{Answer, Wire},
};

/// The answer to `QUIT` changes nothing, so it is not worth a longer wait.
const QUIT_MAX: Duration = Duration::from_secs(1);
/// RFC 5321 allows 512 bytes for a command with the end of its line.
const COMMAND_BYTES: usize = 510;
/// The status with which a server asks for the next part of a login.
const CHALLENGE: u16 = 334;

/// A socket on which the server waits for a mail.
pub(crate) struct Session {
    wire: Wire,
    greeting: String,
    /// The lines of the last answer to `EHLO`, in capitals.
    extensions: Vec<String>,
}

impl Session {
    pub async fn open(endpoint: &Endpoint) -> Result<Self, Fault> {
        let (is_implicit, port) = match (endpoint.url.scheme(), endpoint.is_plain) {
            ("smtp", _) => (false, 587),
            ("smtps", false) => (true, 465),
            ("smtps", true) => {
                return Err(Fault::connection(
                    "`tls.disabled` needs `smtp://`, not `smtps://`",
                ));
            }
            _ => {
                return Err(Fault::connection(
                    "`baseUrl` must begin with `smtp://` or `smtps://`",
                ));
            }
        };
        let host = endpoint.url.host_str();
        let host = host.ok_or_else(|| Fault::connection("`baseUrl` needs a host"))?;
        let socket = endpoint
            .client
            .connect(host, endpoint.url.port().unwrap_or(port))
            .await?;
        // A client without a public name gives its address (RFC 5321, 4.1.4).
        let hello = match socket.local_addr().map(|address| address.ip()) {
            Ok(IpAddr::V4(address)) => format!("EHLO [{address}]"),
            Ok(IpAddr::V6(address)) => format!("EHLO [IPv6:{address}]"),
            Err(_) => "EHLO localhost".to_owned(),
        };
        let mut wire = Wire::new(socket);
        if is_implicit {
            wire = wire.encrypt(endpoint, host).await?;
        }
        let greeting = wire
            .read()
            .await?
            .require(220..221, "MAIL_REJECTED", "the connection")?;
        let mut session = Self {
            wire,
            greeting: greeting.last_line(),
            extensions: Vec::new(),
        };
        session.greet(&hello).await?;
        if !is_implicit && !endpoint.is_plain {
            if session.extension("STARTTLS").is_none() {
                let message = "the server does not offer STARTTLS. \
                               To send passwords and mails in clear, set `tls: {disabled: true}` in the connection";
                return Err(Fault::new(Verdict::Failed, "TLS_FAILED", message));
            }
            let answer = session.wire.ask("STARTTLS").await?;
            answer.require(220..221, "TLS_FAILED", "STARTTLS")?;
            session.wire = session.wire.encrypt(endpoint, host).await?;
            session.greet(&hello).await?;
        }
        let logged_in = session.log_in(&endpoint.login).await;
        // The wire has hidden the texts as they were sent, also short ones, before a quote could cut them. This finds a
        // secret that the server has encoded in another way.
        logged_in.map_err(|fault| endpoint.login.hide(fault))?;
        session.wire.stop_hiding();
        Ok(session)
    }

    /// Sends everything but the final dot. The server cannot deliver the mail yet.
    pub async fn offer(&mut self, envelope: &Envelope, content: &[u8]) -> Result<(), Fault> {
        let mut command = format!("MAIL FROM:<{}>", envelope.sender);
        // A server that knows the size refuses a large mail at once. Otherwise, it might only close the socket.
        if self.extension("SIZE").is_some() {
            command += &format!(" SIZE={}", content.len());
        }
        if let Some(address) = &envelope.foreign {
            if self.extension("SMTPUTF8").is_none() {
                let message = format!(
                    "the server lacks SMTPUTF8, so it accepts only ASCII before the @: {address}"
                );
                return Err(Fault::new(Verdict::Failed, "MAIL_REJECTED", message));
            }
            command += " BODY=8BITMIME SMTPUTF8";
        }
        let subject = format!("a mail from {}", envelope.sender);
        self.wire
            .ask(&command)
            .await?
            .require(200..300, "MAIL_REJECTED", &subject)?;
        for recipient in &envelope.recipients {
            let answer = self.wire.ask(&format!("RCPT TO:<{recipient}>")).await?;
            let subject = format!("the recipient {recipient}, so nobody gets the mail");
            if let Err(mut fault) = answer.require(200..300, "MAIL_RECIPIENT_REJECTED", &subject) {
                fault.details["recipient"] = recipient.as_str().into();
                return Err(fault);
            }
        }
        self.wire
            .ask("DATA")
            .await?
            .require(354..355, "MAIL_REJECTED", "the mail")?;
        self.wire.write(content).await
    }

    /// Sends the final dot, and returns the server's decision. After a fault, the outcome is unknown.
    pub async fn end_mail(&mut self) -> Result<Answer, Fault> {
        let answer = self.wire.ask(".").await?;
        match answer.status {
            300..400 => Err(answer.unexpected()),
            _ => Ok(answer),
        }
    }

    /// Ends the session politely. A failure changes no outcome.
    pub async fn quit(mut self, deadline: Instant) {
        let quit = async {
            let _ = self.wire.ask("QUIT").await;
            self.wire.close().await;
        };
        let _ = timeout_at(deadline.min(Instant::now() + QUIT_MAX), quit).await;
    }

    pub fn describe(&self, endpoint: &Endpoint) -> String {
        let tls = if endpoint.is_plain { "without" } else { "with" };
        let login = match endpoint.login {
            Login::None => "without a login",
            _ => "logged in",
        };
        format!("connected {tls} TLS, {login}: {}", self.greeting)
    }

    async fn greet(&mut self, hello: &str) -> Result<(), Fault> {
        let answer = self
            .wire
            .ask(hello)
            .await?
            .require(200..300, "MAIL_REJECTED", "EHLO")?;
        let lines = answer.lines.iter().skip(1);
        self.extensions = lines.map(|line| line.to_ascii_uppercase()).collect();
        Ok(())
    }

    /// Returns the parameters of an extension, if the server offers it. Old servers write `AUTH=LOGIN`.
    fn extension(&self, name: &str) -> Option<Vec<&str>> {
        self.extensions.iter().find_map(|line| {
            let mut words = line.split([' ', '=']);
            (words.next() == Some(name)).then(|| words.collect())
        })
    }

    async fn log_in(&mut self, login: &Login) -> Result<(), Fault> {
        let (user, secret, is_token) = match login {
            Login::None => return Ok(()),
            Login::Password { user, password } => (user, password.expose_secret(), false),
            Login::Token { user, token } => (user, token.expose_secret(), true),
            Login::Key { .. } | Login::Aws(_) => {
                return Err(Fault::connection(
                    "`auth.type` must be `none`, `basic`, `token` or `oauth2`",
                ));
            }
        };
        // Control characters separate the parts of a login.
        if user.is_empty() || user.contains(char::is_control) || secret.contains(char::is_control) {
            return Err(Fault::connection(
                "`auth` needs a `username`, and must not contain control characters",
            ));
        }
        let offered = self.extension("AUTH").unwrap_or_default();
        let (mechanism, parts) = match is_token {
            true if offered.contains(&"XOAUTH2") => (
                "XOAUTH2",
                vec![format!("user={user}\x01auth=Bearer {secret}\x01\x01")],
            ),
            false if offered.contains(&"PLAIN") => ("PLAIN", vec![format!("\0{user}\0{secret}")]),
            false if offered.contains(&"LOGIN") => ("LOGIN", vec![user.clone(), secret.to_owned()]),
            true => return Err(not_offered("a token (XOAUTH2)")),
            false => return Err(not_offered("a password (PLAIN or LOGIN)")),
        };
        self.wire.hide(secret);
        let parts: Vec<_> = parts
            .iter()
            .map(|part| BASE64_STANDARD.encode(part))
            .collect();
        for part in &parts {
            self.wire.hide(part);
        }
        let answer = self.authenticate(mechanism, &parts).await?;
        // 500 to 504 complain about the command, so a new token would not help.
        let is_expired = is_token && answer.status > 504;
        match answer.require(235..236, "LOGIN_REFUSED", "the login") {
            Ok(_) => Ok(()),
            Err(fault) if is_expired => Err(Fault {
                verdict: Verdict::Expired,
                ..fault
            }),
            Err(fault) => Err(fault),
        }
    }

    async fn authenticate(
        &mut self,
        mechanism: &str,
        mut parts: &[String],
    ) -> Result<Answer, Fault> {
        let mut command = format!("AUTH {mechanism}");
        // Microsoft's tokens are too long for a command, and must wait for the challenge.
        if let [part] = parts
            && command.len() + 1 + part.len() <= COMMAND_BYTES
        {
            command = format!("{command} {part}");
            parts = &[];
        }
        let mut answer = self.wire.ask(&command).await?;
        // Google explains a refused token in one more challenge, and sends the status after an empty line.
        for part in parts.iter().map(String::as_str).chain([""]) {
            if answer.status == CHALLENGE {
                answer = self.wire.ask(part).await?;
            }
        }
        Ok(answer)
    }
}

fn not_offered(kind: &str) -> Fault {
    let message =
        format!("the server offers no login with {kind}. Change `auth` of the connection");
    Fault::new(Verdict::Failed, "LOGIN_REFUSED", message)
}
