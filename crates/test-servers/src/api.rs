//! A small HTTP API for tests and the load test. A closure decides the answer to each request, and the API can also lose
//! answers, like real ones do.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// Decodes a form or a query.
#[must_use]
pub fn form(text: &str) -> BTreeMap<String, String> {
    let pairs = url::form_urlencoded::parse(text.as_bytes());
    pairs.into_owned().collect()
}

/// A request that the API has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The HTTP method.
    pub method: String,
    /// The path with the query.
    pub path: String,
    /// The headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: String,
}

impl Received {
    /// Returns the body as JSON, or null if it is not JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// The reaction of the API to a request.
#[derive(Clone, Debug)]
pub enum Reaction {
    /// Answers.
    Answer {
        /// The HTTP status.
        status: u16,
        /// Further headers.
        headers: Vec<(&'static str, String)>,
        /// The body, as JSON.
        body: Value,
    },
    /// Answers with status 200 after this time.
    Late(Duration, Value),
    /// Answers with status 200 as soon as the channel has `true`.
    When(tokio::sync::watch::Receiver<bool>, Value),
    /// Answers with status 401 as soon as the channel has `true`.
    RefusesWhen(tokio::sync::watch::Receiver<bool>),
    /// Closes the connection without an answer.
    Drop,
    /// Never answers.
    Hang,
}

impl Reaction {
    /// Answers with status 200.
    #[must_use]
    pub fn ok(body: Value) -> Self {
        Self::status(200, body)
    }

    /// Answers with this status.
    #[must_use]
    pub fn status(status: u16, body: Value) -> Self {
        Self::Answer {
            status,
            headers: Vec::new(),
            body,
        }
    }
}

/// Decides the answer to a request. The number counts the requests, from 0.
type React = dyn Fn(usize, &Received) -> Reaction + Send + Sync;

/// A running API. It ends when it is dropped.
#[derive(Debug)]
pub struct Api {
    /// Base URL, such as `http://127.0.0.1:40123`.
    pub url: String,
    received: Arc<Mutex<Vec<Received>>>,
    /// The task that accepts connections. Dropping the set ends it.
    _accepting: JoinSet<()>,
}

impl Api {
    /// Starts an API on a free port of this machine.
    ///
    /// # Errors
    /// If there is no free port.
    pub async fn start(
        react: impl Fn(usize, &Received) -> Reaction + Send + Sync + 'static,
    ) -> Result<Self> {
        Self::listen("127.0.0.1", react).await
    }

    /// Starts an API on a free port of this IP address.
    ///
    /// # Errors
    /// If there is no free port, or if this machine does not have the address.
    pub async fn listen(
        address: &str,
        react: impl Fn(usize, &Received) -> Reaction + Send + Sync + 'static,
    ) -> Result<Self> {
        let listener = TcpListener::bind((address, 0)).await?;
        let url = format!("http://{}", listener.local_addr()?);
        let received = Arc::<Mutex<Vec<Received>>>::default();
        let react: Arc<React> = Arc::new(react);
        let seen = Arc::clone(&received);
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let (react, seen) = (Arc::clone(&react), Arc::clone(&seen));
                connections.spawn(async move {
                    // A client may close the connection at any time.
                    let _ = serve(stream, &react, &seen).await;
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self {
            url,
            received,
            _accepting: accepting,
        })
    }

    /// Returns all requests so far.
    #[must_use]
    pub fn received(&self) -> Vec<Received> {
        let received = self.received.lock();
        received.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn serve(stream: TcpStream, react: &Arc<React>, seen: &Mutex<Vec<Received>>) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    while let Some(request) = read(&mut stream).await? {
        let number = {
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.push(request.clone());
            seen.len() - 1
        };
        let reaction = match react(number, &request) {
            Reaction::Late(after, body) => {
                tokio::time::sleep(after).await;
                Reaction::ok(body)
            }
            Reaction::When(mut is_open, body) => {
                is_open.wait_for(|is_open| *is_open).await?;
                Reaction::ok(body)
            }
            Reaction::RefusesWhen(mut is_open) => {
                is_open.wait_for(|is_open| *is_open).await?;
                Reaction::status(401, Value::Null)
            }
            reaction => reaction,
        };
        match reaction {
            Reaction::Drop => return Ok(()),
            Reaction::Hang | Reaction::Late(..) | Reaction::When(..) | Reaction::RefusesWhen(_) => {
                std::future::pending().await
            }
            Reaction::Answer {
                status,
                headers,
                body,
            } => {
                let body = body.to_string();
                let mut answer = format!(
                    "HTTP/1.1 {status} X\r\ncontent-type: application/json\r\ncontent-length: {}\r\n",
                    body.len()
                );
                for (name, value) in headers {
                    answer.push_str(&format!("{name}: {value}\r\n"));
                }
                answer.push_str("\r\n");
                answer.push_str(&body);
                stream.write_all(answer.as_bytes()).await?;
            }
        }
    }
    Ok(())
}

/// Reads a request. Returns `None` if the client has closed the connection.
async fn read(stream: &mut BufReader<TcpStream>) -> Result<Option<Received>> {
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace().map(str::to_owned);
    let (method, path) = (words.next(), words.next());
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await?;
        let Some((name, value)) = line.trim_end().split_once(':') else {
            break;
        };
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let length = headers.get("content-length");
    let length = length.map_or(Ok(0), |length| length.parse::<usize>())?;
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(Some(Received {
        method: method.context("a method")?,
        path: path.context("a path")?,
        headers,
        body: String::from_utf8(body)?,
    }))
}
