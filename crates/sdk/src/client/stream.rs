//! A stream of responses that continues on another node if its node is lost.

use std::{future::Future, sync::Arc};

use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Response, Status, Streaming};

use super::{
    Client,
    send::{Retries, outcome, timed_out},
};
use crate::{
    error::{ClientError, Reached, read_status},
    nodes::Channel,
};

/// One logical stream over as many calls as necessary.
#[derive(Debug)]
pub(super) struct Resuming<T> {
    open: Option<(Arc<str>, Streaming<T>)>,
}

impl<T> Resuming<T> {
    pub(super) const fn new() -> Self {
        Self { open: None }
    }

    /// Returns the next response, or `None` if the server ended the stream normally. `open` must request the responses
    /// that follow the ones already returned.
    pub(super) async fn next<F, Fut>(
        &mut self,
        client: &Client,
        name: &'static str,
        open: F,
    ) -> Result<Option<T>, ClientError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<Streaming<T>>, Status>>,
    {
        let options = &client.shared.options;
        let mut retries = Retries::new(client);
        // Set by the first failure: a healthy stream may be quiet for any time, a failed one must recover in time.
        let mut deadline = None;
        loop {
            let listening_since = self.open.is_some().then(Instant::now);
            let (reached, error) = match &mut self.open {
                Some((address, stream)) => match stream.message().await {
                    Ok(answer) => return Ok(answer),
                    Err(status) => read_status(&status, address),
                },
                None => {
                    let node = client.node();
                    let until = Instant::now() + options.attempt_timeout;
                    match timeout_at(until, open(node.channel)).await {
                        Ok(Ok(response)) => {
                            self.open = Some((node.address, response.into_inner()));
                            continue;
                        }
                        Ok(Err(status)) => read_status(&status, &node.address),
                        Err(_) => (Reached::Perhaps, timed_out(name, &node.address)),
                    }
                }
            };
            self.open = None;
            // A quiet stream that lasted has recovered too, so this is a new failure.
            if listening_since.is_some_and(|since| since.elapsed() >= options.attempt_timeout) {
                (deadline, retries) = (None, Retries::new(client));
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + options.call_timeout);
            let pause = retries.pause_after(&error);
            let Some(pause) = pause.filter(|pause| Instant::now() + *pause < deadline) else {
                return Err(outcome(error, false, false));
            };
            tracing::debug!(rpc = name, ?reached, error = %error, "reopening stream");
            client.leave(&error.endpoint);
            sleep(pause).await;
        }
    }
}
