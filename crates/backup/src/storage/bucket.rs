//! A bucket of Amazon S3 or of a compatible store, such as MinIO or Ceph.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::{
    Error, GetOptions, MultipartUpload, ObjectStore, PutMultipartOptions, PutOptions,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    path::Path,
};
use tidemill_types::limits::BACKUP_LIST_BYTES_MAX;

use super::{Parts, StoredFile, answers::CheckedAnswers, used_keys::UsedKeys};
use crate::BackupError;

/// Size of the parts of a large file. S3 allows 10,000 parts, and some stores need parts of equal size.
const PART_BYTES: usize = 16 * 1024 * 1024;

pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    keys: UsedKeys,
    /// Begins the names of all files. Empty, or without slashes at its ends.
    prefix: String,
}

/// A file of a bucket. A small one needs a single request. A larger one is sent in parts, and only one of them is in
/// memory.
pub struct NewFile {
    store: Arc<dyn ObjectStore>,
    keys: UsedKeys,
    path: Path,
    waiting: BytesMut,
    upload: Option<Box<dyn MultipartUpload>>,
}

/// Returns the function that turns errors of the store into text, without the credentials that the store repeats.
fn failed(keys: &UsedKeys, doing: &str, path: &Path) -> impl Fn(Error) -> BackupError + use<> {
    let what = format!("cannot {doing} {path}");
    let keys = keys.clone();
    move |error| BackupError::storage(what.clone(), &explained(&keys.hide(error.to_string())))
}

/// Puts the cause before errors that do not name it.
fn explained(error: &str) -> String {
    // This address gives credentials to Amazon's own machines. It is asked when the environment has none.
    let cause = if error.contains("http://169.254.169.254/") {
        "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    } else if error.contains("http://") && error.contains("builder error") {
        "the address of the store begins with http://: use https://, or set AWS_ALLOW_HTTP=true"
    } else if error.contains("Content-MD5") || error.contains("Content-Md5") {
        "the store needs a checksum, as buckets with object lock do: set AWS_CHECKSUM_ALGORITHM=sha256"
    } else {
        return error.to_owned();
    };
    format!("{cause} ({error})")
}

/// Adds a checksum to uploads to Amazon, whose buckets with object lock need one. Other stores get it only if the operator
/// asks for it, because some reject the header.
fn with_default_checksum(builder: AmazonS3Builder) -> AmazonS3Builder {
    let choices = [
        AmazonS3ConfigKey::Checksum,
        AmazonS3ConfigKey::Endpoint,
        AmazonS3ConfigKey::S3Endpoint,
    ];
    if choices
        .iter()
        .any(|key| builder.get_config_value(key).is_some())
    {
        builder
    } else {
        builder.with_checksum_algorithm(Checksum::SHA256)
    }
}

impl Bucket {
    /// Opens a bucket. Region, credentials and the address of other stores than Amazon's come from the environment
    /// variables of the AWS tools.
    pub fn open(bucket: &str, prefix: &str) -> Result<Self, String> {
        Self::build(AmazonS3Builder::from_env().with_bucket_name(bucket), prefix)
    }

    fn build(builder: AmazonS3Builder, prefix: &str) -> Result<Self, String> {
        // Only a finished store tells which source of credentials the library has chosen.
        let first = builder.clone().build().map_err(|error| error.to_string())?;
        let keys = UsedKeys::default();
        let credentials = keys.record(Arc::clone(first.credentials()));
        let builder = with_default_checksum(builder).with_http_connector(CheckedAnswers);
        let store = builder.with_credentials(credentials).build();
        let store = store.map_err(|error| error.to_string())?;
        let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
        Ok(Self {
            store: Arc::new(store),
            keys,
            prefix: prefix.to_string(),
        })
    }

    #[cfg(test)]
    pub fn in_memory() -> Self {
        Self {
            store: Arc::new(object_store::memory::InMemory::new()),
            keys: UsedKeys::default(),
            prefix: "backups/of/tests".to_owned(),
        }
    }

    fn path(&self, name: &str) -> Result<Path, BackupError> {
        let path = Path::parse(format!("{}/{name}", self.prefix));
        path.map_err(|error| BackupError::storage(format!("{name:?} is no name"), &error))
    }

    pub async fn list(&self, folder: &str) -> Result<Vec<StoredFile>, BackupError> {
        self.list_within(folder, BACKUP_LIST_BYTES_MAX).await
    }

    /// Fails if the list needs more than `bytes_max` of memory. A number of files would be no bound, because the store
    /// chooses the length of their names.
    async fn list_within(
        &self,
        folder: &str,
        bytes_max: usize,
    ) -> Result<Vec<StoredFile>, BackupError> {
        let below = self.path(folder)?;
        // The prefix may be empty. Then the names have no slash at their beginning.
        let start = match self.prefix.len() {
            0 => 0,
            len => len + 1,
        };
        let mut listed = self.store.list(Some(&below)).map_ok(|file| {
            let name: &str = file.location.as_ref();
            StoredFile {
                name: name.get(start..).unwrap_or_default().to_owned(),
                len: file.size,
                modified: file.last_modified.timestamp(),
            }
        });
        let failed = failed(&self.keys, "list", &below);
        let (mut files, mut bytes) = (Vec::new(), 0);
        while let Some(file) = listed.try_next().await.map_err(&failed)? {
            bytes += size_of::<StoredFile>() + file.name.len();
            if bytes > bytes_max {
                let count = files.len();
                let reason = format!(
                    "the store lists more than {count} files, which need more than {bytes_max} bytes of memory"
                );
                return Err(BackupError::storage(
                    format!("cannot list {below}"),
                    &reason,
                ));
            }
            files.push(file);
        }
        Ok(files)
    }

    pub async fn has(&self, name: &str) -> Result<bool, BackupError> {
        let path = self.path(name)?;
        let head = GetOptions::default().with_head(true);
        match self.store.get_opts(&path, head).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(failed(&self.keys, "read", &path)(error)),
        }
    }

    pub async fn read(&self, name: &str) -> Result<Option<Parts>, BackupError> {
        let path = self.path(name)?;
        let failed = failed(&self.keys, "read", &path);
        match self.store.get_opts(&path, GetOptions::default()).await {
            Ok(found) => Ok(Some(found.into_stream().map_err(failed).boxed())),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    pub fn create(&self, name: &str) -> Result<NewFile, BackupError> {
        Ok(NewFile {
            store: Arc::clone(&self.store),
            keys: self.keys.clone(),
            path: self.path(name)?,
            waiting: BytesMut::new(),
            upload: None,
        })
    }

    pub async fn delete(&self, name: &str) -> Result<(), BackupError> {
        let path = self.path(name)?;
        let one = futures::stream::iter([Ok(path.clone())]).boxed();
        let deleted: Result<Vec<Path>, Error> = self.store.delete_stream(one).try_collect().await;
        match deleted {
            Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed(&self.keys, "delete", &path)(error)),
        }
    }
}

impl NewFile {
    pub async fn write(&mut self, part: Bytes) -> Result<(), BackupError> {
        self.waiting.extend_from_slice(&part);
        while self.waiting.len() > PART_BYTES {
            let part = self.waiting.split_to(PART_BYTES).freeze();
            self.send(part).await?;
        }
        Ok(())
    }

    async fn send(&mut self, part: Bytes) -> Result<(), BackupError> {
        let failed = failed(&self.keys, "write", &self.path);
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => {
                let options = PutMultipartOptions::default();
                let upload = self.store.put_multipart_opts(&self.path, options).await;
                none.insert(upload.map_err(&failed)?)
            }
        };
        upload.put_part(part.into()).await.map_err(failed)
    }

    pub async fn finish(self) -> Result<(), BackupError> {
        let failed = failed(&self.keys, "write", &self.path);
        let last = self.waiting.freeze();
        let Some(mut upload) = self.upload else {
            let options = PutOptions::default();
            let written = self.store.put_opts(&self.path, last.into(), options).await;
            return written.map(drop).map_err(failed);
        };
        let completed = async {
            upload.put_part(last.into()).await?;
            upload.complete().await
        }
        .await;
        if completed.is_err() {
            // The caller has no file any more that it could abort.
            let _ = upload.abort().await;
        }
        completed.map(drop).map_err(failed)
    }

    pub async fn abort(self) {
        if let Some(mut upload) = self.upload {
            // Without this, the store keeps the parts until a rule of the bucket deletes them.
            let _ = upload.abort().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemill_types::limits::FILE_PART_BYTES_MAX;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Returns a bucket, and a store that sends these answers, one for each request.
    async fn serve(answers: Vec<String>) -> (Bucket, impl Future<Output = ()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let store = async move {
            for answer in answers {
                let (mut socket, _) = listener.accept().await.expect("a connection");
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(socket.read_u8().await.expect("a request"));
                }
                socket.write_all(answer.as_bytes()).await.expect("sent");
            }
        };
        let builder = AmazonS3Builder::new()
            .with_bucket_name("backups")
            .with_endpoint(format!("http://{address}"))
            .with_allow_http(true)
            .with_access_key_id("id")
            .with_secret_access_key("secret-key")
            .with_token("session/token");
        (Bucket::build(builder, "").expect("a store"), store)
    }

    /// Lists a bucket whose store sends these bodies, one for each request.
    async fn list(status: &str, bodies: &[&str]) -> Result<Vec<StoredFile>, BackupError> {
        let answers = bodies.iter().map(|body| {
            let length = body.len();
            format!(
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
            )
        });
        let (bucket, store) = serve(answers.collect()).await;
        let (listed, ()) = futures::future::join(bucket.list("backups"), store).await;
        listed
    }

    /// Reads a file. Each answer is a status with the rest of its headers and its body.
    async fn read(answers: &[(&str, &str)]) -> Result<Vec<Bytes>, BackupError> {
        let answers = answers.iter().map(|(status, rest)| {
            format!("HTTP/1.1 {status}\r\nconnection: close\r\netag: a\r\n{rest}")
        });
        let (bucket, store) = serve(answers.collect()).await;
        let reading = async {
            let parts = bucket.read("a").await?.expect("a file");
            parts.try_collect::<Vec<Bytes>>().await
        };
        futures::future::join(reading, store).await.0
    }

    #[tokio::test]
    async fn interrupted_download_resumes_unless_the_range_is_impossible() {
        let cut = ("200 OK", "content-length: 2\r\n\r\na");
        let rest =
            |last: u64| format!("content-length: 1\r\ncontent-range: bytes 1-{last}/2\r\n\r\nb");
        let parts = read(&[cut, ("206 OK", rest(1).as_str())]).await;
        assert_eq!(parts.expect("resumed").concat(), b"ab");

        let parts = read(&[cut, ("206 OK", rest(u64::MAX).as_str())]).await;
        let error = parts.expect_err("impossible");
        assert!(
            error.to_string().contains("too large for a file"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn download_of_an_empty_file_is_not_resumed() {
        let parts = read(&[("200 OK", "content-length: 0\r\n\r\n")]).await;
        assert!(parts.expect("empty").iter().all(Bytes::is_empty));
        // hyper drops the length of an answer in chunks, so the library never begins this download.
        let cut = "content-length: 0\r\ntransfer-encoding: chunked\r\n\r\n";
        let error = read(&[("200 OK", cut)]).await.expect_err("no length");
        assert!(error.to_string().contains("Content-Length"), "{error}");
    }

    #[tokio::test]
    async fn error_hides_the_credentials_that_the_store_repeats() {
        let body = "<Token-0>session%2Ftoken</Token-0><Key>secret-key</Key>";
        let error = list("400 Bad Request", &[body])
            .await
            .expect_err("rejected");
        let expected = "<Token-0>***</Token-0><Key>***</Key>";
        assert!(error.to_string().contains(expected), "{error}");
    }

    #[test]
    fn only_amazon_gets_a_checksum_by_default() {
        let checksum = |builder: AmazonS3Builder| {
            with_default_checksum(builder).get_config_value(&AmazonS3ConfigKey::Checksum)
        };
        assert_eq!(checksum(AmazonS3Builder::new()).as_deref(), Some("sha256"));
        for key in [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint] {
            let other = AmazonS3Builder::new().with_config(key, "https://s3.example.com");
            assert_eq!(checksum(other), None);
        }
        let chosen = AmazonS3Builder::new().with_config(AmazonS3ConfigKey::Checksum, "crc64nvme");
        assert_eq!(checksum(chosen).as_deref(), Some("crc64nvme"));
    }

    #[test]
    fn error_names_the_variable_when_the_store_needs_a_checksum() {
        for answer in [
            "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters",
            "Missing required header for this request: Content-Md5.",
        ] {
            let error = explained(answer);
            assert!(error.contains("AWS_CHECKSUM_ALGORITHM=sha256"), "{error}");
        }
    }

    #[tokio::test]
    async fn list_fails_unless_all_its_pages_arrive() {
        let first = "<ListBucketResult><IsTruncated>true</IsTruncated>\
                     <NextContinuationToken>next</NextContinuationToken></ListBucketResult>";
        let last = "<ListBucketResult><Contents><Key>backups/a</Key><Size>1</Size>\
                    <LastModified>2027-01-04T00:00:00Z</LastModified></Contents></ListBucketResult>";
        let files = list("200 OK", &[first, last]).await.expect("complete");
        assert_eq!(files[0].name, "backups/a");

        let cut = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
        let page = "<html><body>Maintenance</body></html>";
        for (body, says) in [(cut, "ListObjectsV2"), (page, "no list of files")] {
            for bodies in [vec![body], vec![first, body]] {
                let error = list("200 OK", &bodies).await.expect_err(body);
                assert!(error.to_string().contains(says), "{error}");
            }
        }
    }

    #[tokio::test]
    async fn only_the_content_of_a_file_may_be_huge() {
        let huge = "a".repeat(FILE_PART_BYTES_MAX + 1);
        let rest = format!("content-length: {}\r\n\r\n{huge}", huge.len());
        let parts = read(&[("200 OK", rest.as_str())]).await;
        assert_eq!(parts.expect("a file").concat().len(), huge.len());

        let (bucket, store) = serve(vec![format!("HTTP/1.1 200 OK\r\n{rest}")]).await;
        let mut file = bucket.create("a").expect("a name");
        let (begun, ()) = futures::future::join(file.send(Bytes::new()), store).await;
        let page = list("200 OK", &[huge.as_str()]).await;
        let refusal = read(&[("403 Forbidden", rest.as_str())]).await;
        let says = format!("its answer has more than {FILE_PART_BYTES_MAX} bytes");
        for result in [begun, page.map(drop), refusal.map(drop)] {
            let error = result.expect_err("too large").to_string();
            assert!(error.contains(&says), "{error:.300}");
        }
    }

    #[tokio::test]
    async fn list_fails_when_it_needs_too_much_memory() {
        let bucket = Bucket::in_memory();
        for name in ["tables/a", "tables/b"] {
            let file = bucket.create(name).expect("a name");
            file.finish().await.expect("written");
        }
        let bytes = 2 * (size_of::<StoredFile>() + "tables/a".len());
        let files = bucket.list_within("tables", bytes).await.expect("a list");
        assert_eq!(files.len(), 2);

        let listed = bucket.list_within("tables", bytes - 1).await;
        let error = listed.expect_err("too long");
        assert!(error.to_string().contains("bytes of memory"), "{error}");
    }

    #[tokio::test]
    async fn error_says_that_plain_http_must_be_allowed() {
        let builder = AmazonS3Builder::new()
            .with_bucket_name("backups")
            .with_endpoint("http://127.0.0.1:1")
            .with_access_key_id("id")
            .with_secret_access_key("key");
        let bucket = Bucket::build(builder, "").expect("a store");
        let error = bucket.list("backups").await.expect_err("plain HTTP");
        assert!(error.to_string().contains("AWS_ALLOW_HTTP"), "{error}");
    }
}
