//! A store with one file, and ways to read it.

use std::{
    io::{Cursor, Write},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};
use tidemill_connector::{Call, Connector, Endpoint, Fault, Piece, Pieces, Reply};
use tidemill_http::{Clients, Target};
use tidemill_table::Table;
use tokio::sync::OnceCell;
use zip::{ZipWriter, write::SimpleFileOptions};

pub struct Store {
    /// The content and its version.
    pub file: Mutex<(Bytes, u32)>,
    piece_bytes_max: usize,
    pub sent_bytes: AtomicUsize,
    /// The number of requests that never end: those for more than the first piece of a path with `stuck`.
    pub stuck: AtomicUsize,
}

impl Store {
    pub fn new(file: impl Into<Bytes>, piece_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            file: Mutex::new((file.into(), 0)),
            piece_bytes_max,
            sent_bytes: AtomicUsize::new(0),
            stuck: AtomicUsize::new(0),
        })
    }
}

impl Pieces for Store {
    async fn piece(
        &self,
        _: &Endpoint,
        path: &str,
        offset: u64,
        bytes_max: usize,
        _: Duration,
    ) -> Result<Piece, Fault> {
        if path.contains("stuck") && offset > 0 {
            self.stuck.fetch_add(1, Relaxed);
            std::future::pending::<()>().await;
        }
        let (file, version) = self.file.lock().unwrap().clone();
        let start = file.len().min(offset as usize);
        let bytes = file.slice(start..file.len().min(start + bytes_max.min(self.piece_bytes_max)));
        self.sent_bytes.fetch_add(bytes.len(), Relaxed);
        Ok(Piece {
            bytes,
            size: file.len() as u64,
            fingerprint: version.to_string(),
            version: format!("v{version}"),
        })
    }
}

pub fn call(function: &str, fields: Value) -> Call {
    Call {
        function: function.to_owned(),
        fields,
        timeout: Duration::from_secs(120),
        bytes_max: 4 * 1024 * 1024,
        ..Call::default()
    }
}

pub async fn file_call(path: &str, mut fields: Value) -> Call {
    static ENDPOINT: OnceCell<Endpoint> = OnceCell::const_new();
    let endpoint = ENDPOINT.get_or_init(async || {
        let client = Clients::new("test")
            .client("files", 0, Target::default)
            .await
            .unwrap();
        Endpoint::new("files".to_owned(), "s3://bucket".parse().unwrap(), client)
    });
    fields["path"] = json!(path);
    Call {
        endpoint: Some(endpoint.await.clone()),
        ..call("read", fields)
    }
}

pub async fn run(call: &Call) -> Result<Reply, Fault> {
    let reply = Table::new(Store::new("", 1)).run(call).await?;
    Ok(reply.parsed().unwrap())
}

/// Returns the rows of all pages.
pub async fn all_pages(table: &Table<Store>, mut call: Call) -> Result<Value, Fault> {
    let mut rows = Vec::new();
    loop {
        let reply = table.run(&call).await?.parsed().unwrap();
        rows.extend_from_slice(reply.body.as_array().unwrap());
        call.page = reply.next;
        if call.page.is_none() {
            return Ok(rows.into());
        }
    }
}

/// Reads a file. A small one is also read byte by byte, which must give the same result.
pub async fn read(path: &str, file: impl AsRef<[u8]>, fields: Value) -> Result<Value, Fault> {
    let file = Bytes::copy_from_slice(file.as_ref());
    let call = file_call(path, fields).await;
    let result = all_pages(
        &Table::new(Store::new(file.clone(), usize::MAX)),
        call.clone(),
    )
    .await;
    if file.len() < 1000 {
        assert_eq!(
            all_pages(&Table::new(Store::new(file, 1)), call).await,
            result
        );
    }
    result
}

#[track_caller]
pub fn assert_fault<T: std::fmt::Debug>(result: Result<T, Fault>, code: &str, part: &str) {
    let fault = result.expect_err(part);
    assert!(
        fault.code == code && fault.message.contains(part),
        "{fault:?}"
    );
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub fn zip(entries: &[(&str, &str)]) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in entries {
        let options = SimpleFileOptions::default();
        let options = if content.is_empty() {
            options.compression_method(zip::CompressionMethod::Stored)
        } else {
            options.compression_level(Some(1))
        };
        zip.start_file(*name, options).unwrap();
        zip.write_all(content.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

/// Returns a workbook with one sheet, whose XML has `rows`, and with further parts.
pub fn workbook(rows: &str, parts: &[(&str, &str)]) -> Vec<u8> {
    let link = |kind: &str, target: &str| {
        let kind =
            format!("http://schemas.openxmlformats.org/officeDocument/2006/relationships/{kind}");
        format!(
            r#"<Relationships><Relationship Id="a" Type="{kind}" Target="{target}"/></Relationships>"#
        )
    };
    let sheet = format!(
        r#"<worksheet><dimension ref="A1:XFD1048576"/><sheetData>{rows}</sheetData></worksheet>"#
    );
    let (root, sheets) = (
        link("officeDocument", "xl/workbook.xml"),
        link("worksheet", "sheet.xml"),
    );
    let usual = [
        ("[Content_Types].xml", "<Types/>"),
        ("_rels/.rels", &root),
        ("xl/_rels/workbook.xml.rels", &sheets),
        (
            "xl/workbook.xml",
            r#"<workbook><sheets><sheet name="One" r:id="a"/></sheets></workbook>"#,
        ),
        ("xl/sheet.xml", &sheet),
    ];
    let usual = usual
        .into_iter()
        .filter(|(name, _)| parts.iter().all(|part| part.0 != *name));
    zip(&usual.chain(parts.iter().copied()).collect::<Vec<_>>())
}
