//! Tests the component `file` with real stores.
#![cfg(unix)]

mod buckets;
mod folders;
mod proxy;
mod scenarios;
mod sftp;

use std::{path::Path, time::Duration};

use bytes::Bytes;
use serde_json::{Value, json};
use tidemill_connector::{Call, Connector, Endpoint, Fault, Reply};
use tidemill_files::Files;
use tidemill_http::{Clients, Target, Url};
use tidemill_types::{Timestamp, limits::FILE_PART_BYTES_MAX};

/// A connector and a connection.
struct Rig {
    files: Files,
    endpoint: Endpoint,
}

impl Rig {
    async fn new(url: &str) -> Self {
        let target = || Target {
            networks: vec!["127.0.0.0/8".parse().unwrap()],
            ..Target::default()
        };
        let client = Clients::new("test").client("t", 0, target).await.unwrap();
        Self {
            files: Files::default(),
            endpoint: Endpoint::new(format!("t/{url}"), url.parse().unwrap(), client),
        }
    }

    async fn folder(path: &Path) -> Self {
        let mut rig = Self::new(Url::from_file_path(path).unwrap().as_str()).await;
        rig.endpoint.folders = [path.to_owned()].into();
        rig
    }

    /// Replaces the client by one that may reach only public addresses.
    async fn forbid_private_networks(&mut self) {
        self.endpoint.client = Clients::new("test")
            .client("t", 0, Target::default)
            .await
            .unwrap();
    }

    fn call(&self, function: &str, fields: Value) -> Call {
        Call {
            function: function.to_owned(),
            fields,
            endpoint: Some(self.endpoint.clone()),
            key: "step".to_owned(),
            is_idempotent: true,
            timeout: Duration::from_secs(120),
            bytes_max: 4 * 1024 * 1024,
            ..Call::default()
        }
    }

    async fn run(&self, function: &str, fields: Value) -> Result<Reply, Fault> {
        let reply = self.files.run(&self.call(function, fields)).await?;
        Ok(reply.parsed().unwrap())
    }

    async fn ok(&self, function: &str, fields: Value) -> Value {
        self.run(function, fields).await.unwrap().body
    }

    async fn code(&self, function: &str, fields: Value) -> &'static str {
        self.run(function, fields).await.unwrap_err().code
    }

    async fn write(&self, path: &str, text: &str) {
        self.ok(
            "write",
            json!({"path": path, "text": text, "overwrite": true}),
        )
        .await;
    }

    async fn text(&self, path: &str) -> Value {
        self.ok("read", json!({"path": path, "as": "text"})).await["content"].take()
    }

    async fn names(&self, pattern: &str) -> Vec<String> {
        names(&self.ok("list", json!({"path": pattern})).await)
    }

    /// Runs one execution of `list` at this second. Returns the names, and whether it has stored a place.
    async fn poll(
        &self,
        fields: &Value,
        place: &mut Option<Value>,
        second: i64,
    ) -> (Vec<String>, bool) {
        let mut call = self.call("list", fields.clone());
        call.now = Timestamp::from_millis(1_800_000_000_000 + second * 1000);
        let (mut found, mut is_stored) = (Vec::new(), false);
        loop {
            call.place.clone_from(place);
            let reply = self.files.run(&call).await.unwrap();
            found.extend(names(&reply.body));
            is_stored |= reply.place.is_some();
            *place = reply.place.or(place.take());
            call.page = reply.next;
            if call.page.is_none() {
                return (found, is_stored);
            }
        }
    }

    /// Returns a call that copies or moves a file to another connection.
    fn transfer(&self, function: &str, path: &str, to: &Endpoint, target: &str) -> Call {
        Call {
            second: Some(to.clone()),
            ..self.call(
                function,
                json!({"path": path, "to": {"connection": "other", "path": target}}),
            )
        }
    }
}

fn names(list: &Value) -> Vec<String> {
    let items = list.as_array().unwrap().iter();
    items
        .map(|item| item["name"].as_str().unwrap().to_owned())
        .collect()
}

/// Returns all names in a folder, also those of temporary files.
fn entries(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Returns more than one part. The period is a prime, so a block in the wrong place shows.
fn large() -> Bytes {
    let period: Vec<u8> = (0..251).collect();
    period
        .repeat((FILE_PART_BYTES_MAX + 1_000_000) / 251)
        .into()
}

async fn until(mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting)
        .await
        .expect("the condition comes true");
}
