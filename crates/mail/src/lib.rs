//! Sends mails by SMTP, and reports what happened to them.
//!
//! A server cannot deliver a mail before it has the final dot. So every failure before that line is harmless, and a
//! missing answer after it is an unknown outcome.

mod draft;
mod mailbox;
mod mime;
mod session;
mod sockets;
mod wire;

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use serde_json::json;
use tidemill_connector::{Call, Connector, Endpoint, Fault, Reply, Verdict};
use tidemill_types::limits::HTTP_CONNECT_MS_MAX;
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout, timeout_at},
};

use self::{draft::Draft, session::Session, sockets::Sockets};

/// A test has the time to connect, and the same time again for TLS and the login.
const TEST_MAX: Duration = Duration::from_millis(2 * HTTP_CONNECT_MS_MAX);

/// The component `mail`.
#[derive(Default)]
pub struct Mail {
    sockets: Sockets,
}

impl Connector for Mail {
    async fn run(&self, call: &Call) -> Result<Reply, Fault> {
        if call.function != "send" {
            return Err(Fault::field("function", "must be `send`"));
        }
        let deadline = Instant::now() + call.timeout;
        let draft = Draft::read(call);
        let details = match &draft {
            Ok(draft) => json!({"messageId": draft.message_id}),
            Err(_) => json!(null),
        };
        if call.may_have_run && !call.is_idempotent {
            let reason = "an earlier attempt has ended without a result";
            return Err(unknown(reason).with_details(details));
        }
        let draft = draft?;
        let message_id = draft.message_id.clone();
        let endpoint = call.endpoint()?;

        call.can_roll_back.store(true, SeqCst);
        // The permit comes before the encoding, so that it also limits the memory for encoded mails.
        let _permit = self.sockets.permit(endpoint).await?;
        let opened = timeout_at(deadline, async {
            let envelope = draft.envelope();
            let encoded = spawn_blocking(move || mime::encode(draft)).await;
            let stopped =
                |_| Fault::new(Verdict::Retry, "NOT_CONNECTED", "the program is stopping");
            let content = encoded.map_err(stopped)?;
            Ok::<_, Fault>((Session::open(endpoint).await?, envelope, content))
        });
        let (mut session, envelope, content) = opened.await.map_err(|_| wire::late())??;

        let offered = timeout_at(deadline, session.offer(&envelope, &content)).await;
        if let Err(fault) = offered.map_err(|_| wire::late())? {
            // Only a server that has answered waits for a command. Any other might be in the middle of the mail.
            if fault.details.get("status").is_some() {
                session.quit(deadline).await;
            }
            return Err(fault);
        }

        call.can_roll_back.store(false, SeqCst);
        let ended = timeout_at(deadline, session.end_mail()).await;
        let answer = match ended.unwrap_or_else(|_| Err(wire::late())) {
            Ok(answer) => answer,
            Err(fault) if call.is_idempotent => {
                let verdict = Verdict::Retry;
                return Err(Fault {
                    verdict,
                    details,
                    ..fault
                });
            }
            Err(fault) => {
                let reason = format!("after the last line of the mail, {}", fault.message);
                return Err(unknown(&reason).with_details(details));
            }
        };
        session.quit(deadline).await;
        let answer = answer.require(200..300, "MAIL_REJECTED", "the mail")?;
        Ok(json!({"messageId": message_id, "answer": answer.last_line()}).into())
    }

    async fn test(&self, endpoint: &Endpoint) -> Result<String, Fault> {
        let _permit = self.sockets.permit(endpoint).await?;
        let opened = timeout(TEST_MAX, Session::open(endpoint)).await;
        let session = opened.map_err(|_| wire::late())??;
        let sentence = session.describe(endpoint);
        session.quit(Instant::now() + TEST_MAX).await;
        Ok(sentence)
    }
}

fn unknown(reason: &str) -> Fault {
    Fault::unknown(format!(
        "{reason}. The mail may have been sent: look for it in the server's log, \
         or set `idempotent: true` if a second copy does no harm"
    ))
}
