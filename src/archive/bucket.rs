//! The location of an archive: a directory, or a prefix in S3, Google Cloud Storage or Azure.
//!
//! Objects are encrypted and decrypted here. A failed request is repeated only briefly, unless the
//! bucket has a [retry timeout](Bucket::with_retry_timeout).

use std::collections::HashMap;
use std::error::Error;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use object_store::{MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt as _};
use prost::Message;

use super::ArchiveError;
use super::directory::ArchiveDirectory;
use super::format::{ArchiveKey, Opener, RunName, Sealer, SegmentName, pack, unpack};
use super::in_use::{is_in_use, record_in_use};
use super::listing::{self, ListedFile};
use super::object_file::ObjectFile;
use super::store_url::{ConnectedStore, connect};
use crate::limits::tasks;
use crate::state::storage::data_dir::MarkerFiles;

/// A base is downloaded in ranges of this size, so that no request runs into its timeout.
const RANGE_BYTES: u64 = 6 << 20;

type Listing<'a, T> = BoxStream<'a, Result<T, ArchiveError>>;

/// A handle to an archive's objects. It is cheap to clone.
#[derive(Clone)]
pub(crate) struct Bucket {
    url: Arc<str>,
    store: Arc<dyn ObjectStore>,
    key: Option<Arc<ArchiveKey>>,
    directory: Option<Arc<ArchiveDirectory>>,
}

impl Bucket {
    /// Checks the URL and reads the key, but sends no request. A plain path names a directory.
    pub(crate) fn open(url: &str, key_file: Option<&Path>) -> Result<Bucket, ArchiveError> {
        let key = key_file.map(ArchiveKey::read).transpose();
        let key = key.map_err(ArchiveError::Settings)?.map(Arc::new);
        let url = url.trim();
        let may_have_secret = url.contains("://") && url.contains(['@', '?']);
        let shown = if may_have_secret {
            "the URL".to_owned()
        } else {
            format!("{url:?}")
        };
        let ConnectedStore { store, directory } = connect(url, None).map_err(|error| {
            ArchiveError::Settings(format!(
                "{shown} is no usable archive: {}",
                text_of(&*error)
            ))
        })?;
        Ok(Bucket {
            url: url.trim_end_matches('/').into(),
            store,
            key,
            directory: directory.map(|path| Arc::new(ArchiveDirectory::new(path))),
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Returns a handle with long retries, for work that is expensive to restart. A request that times
    /// out, or that the server cannot serve now, is retried for up to `limit`.
    pub(super) fn with_retry_timeout(&self, limit: Duration) -> Result<Bucket, ArchiveError> {
        let mut bucket = self.clone();
        if self.directory.is_none() {
            let connected = connect(&self.url, Some(limit))
                .map_err(|error| ArchiveError::Settings(text_of(&*error)))?;
            bucket.store = connected.store;
        }
        Ok(bucket)
    }

    pub(super) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Creates the archive's directory, unless the member's `markers` show that it is in use. Call this
    /// before the first write.
    pub(super) async fn prepare(
        &self,
        member_dirs: &[PathBuf],
        markers: &MarkerFiles,
    ) -> Result<(), ArchiveError> {
        let member_dirs = member_dirs.to_vec();
        let markers = markers.clone();
        let url = self.url.clone();
        let prepare = move |dir: &ArchiveDirectory, _: &str| {
            let is_new = !is_in_use(&markers, &url);
            dir.prepare(&member_dirs, is_new)?;
            if is_new {
                record_in_use(&markers, &url);
            }
            Ok(())
        };
        self.in_directory("use", "", prepare).await
    }

    /// Fails if the archive's directory is missing. A listing would report it as empty.
    pub(super) async fn check_present(&self) -> Result<(), ArchiveError> {
        self.in_directory("read", "", |dir, _| dir.check_present())
            .await
    }

    /// Fails unless the server knows that an object is missing. The library takes any XML for an empty
    /// listing, such as a list of buckets or the page of a proxy.
    ///
    /// Call this after a listing has succeeded. A server may then still deny the request, as Ceph does
    /// if the permission to list is limited to a prefix.
    pub(super) async fn check_is_bucket(&self) -> Result<(), ArchiveError> {
        use object_store::Error::{NotFound, PermissionDenied};
        const NAME: &str = "no-such-object";
        // The library has the response's body only in the error's text.
        const DENIED: &str = "<Code>AccessDenied</Code>";
        match self.store.get(&NAME.into()).await {
            Err(NotFound { .. }) => Ok(()),
            Err(error @ PermissionDenied { .. }) if text_of(&error).contains(DENIED) => Ok(()),
            Err(error) => Err(self.failed("read", NAME)(error)),
            Ok(_) => {
                let reason = "the server has an object that no listing shows, so it is not the \
                    bucket; check the URL and the endpoint";
                Err(self.request_error("read", NAME, reason.to_owned()))
            }
        }
    }

    /// Calls `work` with the archive's directory and `name`, on a thread that may block. For an object
    /// store, returns the default value instead.
    async fn in_directory<T: Default + Send + 'static>(
        &self,
        verb: &'static str,
        name: &str,
        work: impl FnOnce(&ArchiveDirectory, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let Some(directory) = self.directory.clone() else {
            return Ok(T::default());
        };
        let object = name.to_owned();
        let outcome = tasks::spawn_blocking(move || work(&directory, &object)).await?;
        outcome.map_err(|error| self.request_error(verb, name, error.to_string()))
    }

    /// The runs, oldest first. Other prefixes are ignored.
    pub(super) async fn runs(&self) -> Result<Vec<RunName>, ArchiveError> {
        let names = if self.directory.is_some() {
            let list = |dir: &ArchiveDirectory, _: &str| listing::names_in(&dir.path);
            self.in_directory("list", "", list).await?
        } else {
            let listed = self.store.list_with_delimiter(None).await;
            let prefixes = listed.map_err(self.failed("list", ""))?.common_prefixes;
            prefixes.into_iter().map(String::from).collect()
        };
        let mut runs = Vec::from_iter(names.iter().filter_map(|name| RunName::parse(name)));
        runs.sort();
        Ok(runs)
    }

    /// The objects below `prefix` that sort after `offset`, in any order. Their times are from the
    /// bucket's clock.
    pub(super) fn list(&self, prefix: String, offset: Option<&str>) -> Listing<'_, ObjectMeta> {
        if self.directory.is_some() {
            let offset = offset.unwrap_or_default().to_owned();
            let listing = stream::once(self.list_directory(prefix, offset));
            let objects = listing.map_ok(|objects| stream::iter(objects).map(Ok));
            return objects.try_flatten().boxed();
        }

        let path = prefix.as_str().into();
        let objects = match offset {
            Some(offset) => self.store.list_with_offset(Some(&path), &offset.into()),
            None => self.store.list(Some(&path)),
        };
        let failed = move |error| self.failed("list", &prefix)(error);
        objects.map_err(failed).boxed()
    }

    async fn list_directory(
        &self,
        prefix: String,
        offset: String,
    ) -> Result<Vec<ObjectMeta>, ArchiveError> {
        let list = move |dir: &ArchiveDirectory, prefix: &str| {
            listing::files_below(&dir.path, prefix, &offset)
        };
        let files = self.in_directory("list", &prefix, list).await?;
        let object = |file: ListedFile| ObjectMeta {
            location: file.name.into(),
            last_modified: file.modified.into(),
            size: file.bytes,
            e_tag: None,
            version: None,
        };
        Ok(files.into_iter().map(object).collect())
    }

    /// The run's segments that end at entry `index` or later, in any order.
    pub(super) fn list_segments(&self, run: &RunName, index: u64) -> Listing<'_, SegmentName> {
        self.list(run.log(), Some(&run.segments_from(index)))
            .try_filter_map(|object| {
                future::ok(SegmentName::parse(object.location.as_ref(), object.size))
            })
            .boxed()
    }

    /// The size of each object that exists. The names must be sorted, and differ only after the
    /// last slash.
    pub(super) async fn sizes(&self, names: Vec<String>) -> Result<Vec<Option<u64>>, ArchiveError> {
        let Some(first) = names.first().cloned() else {
            return Ok(Vec::new());
        };
        let (prefix, _) = first.rsplit_once('/').unwrap_or_default();
        // The listing of a directory cannot begin in the middle.
        if self.directory.is_some() {
            let sizes = move |dir: &ArchiveDirectory, _: &str| {
                names.iter().map(|name| dir.size_of(name)).collect()
            };
            return self.in_directory("list", prefix, sizes).await;
        }

        // A listing excludes its offset, so the offset must sort just before the first name.
        let offset = &first[..first.len() - 1];
        let listing = self.list(prefix.to_owned(), Some(offset));
        let sizes = listing.map_ok(|object| (String::from(object.location), object.size));
        let listed: HashMap<String, u64> = sizes.try_collect().await?;
        Ok(names.iter().map(|name| listed.get(name).copied()).collect())
    }

    /// The stored bytes of any object but a base.
    pub(super) fn encode(&self, name: &str, message: &impl Message) -> Bytes {
        let mut sealer = self.sealer(name);
        sealer.push(&pack(name, message));
        sealer.finish().into()
    }

    pub(super) fn sealer(&self, name: &str) -> Sealer {
        Sealer::new(self.key.as_deref(), name)
    }

    pub(super) async fn put(&self, name: &str, stored: Bytes) -> Result<(), ArchiveError> {
        if self.directory.is_some() {
            let write = move |dir: &ArchiveDirectory, name: &str| {
                let mut file = dir.create(name)?;
                file.append(&stored)?;
                dir.complete(file)
            };
            return self.in_directory("write", name, write).await;
        }
        let outcome = self.store.put(&name.into(), stored.into()).await;
        outcome.map(drop).map_err(self.failed("write", name))
    }

    pub(super) async fn begin_upload(&self, name: String) -> Result<Upload<'_>, ArchiveError> {
        let create = |dir: &ArchiveDirectory, name: &str| dir.create(name).map(Some);
        let file = self.in_directory("write", &name, create).await?;
        let mut parts = None;
        if file.is_none() {
            let begun = self.store.put_multipart(&name.as_str().into()).await;
            parts = Some(begun.map_err(self.failed("write", &name))?);
        }
        Ok(Upload {
            bucket: self,
            name,
            file,
            parts,
        })
    }

    /// Reads any object but a base.
    pub(super) async fn get<M: Message + Default>(&self, name: &str) -> Result<M, ArchiveError> {
        self.decode(name, &self.get_stored(name).await?)
    }

    pub(super) fn decode<M: Message + Default>(
        &self,
        name: &str,
        stored: &[u8],
    ) -> Result<M, ArchiveError> {
        let decode = || {
            let (mut opener, rest) = Opener::new(self.key.as_deref(), name, stored)?;
            let mut content = opener.push(rest)?;
            content.extend(opener.finish()?);
            unpack(name, &content)
        };
        decode().map_err(|problem: String| self.object_error(name, problem))
    }

    pub(super) async fn get_stored(&self, name: &str) -> Result<Bytes, ArchiveError> {
        let stored = async { self.store.get(&name.into()).await?.bytes().await };
        stored.await.map_err(self.failed("read", name))
    }

    /// Writes the content of an object of `size` bytes to `file`. `report` gets the fraction done.
    pub(super) async fn download(
        &self,
        name: &str,
        size: u64,
        file: &mut impl Write,
        mut report: impl FnMut(f64),
    ) -> Result<(), ArchiveError> {
        let bad = |problem| self.object_error(name, problem);
        let read_range = async |start: u64| {
            if start >= size {
                return Ok(Bytes::new());
            }
            let end = size.min(start + RANGE_BYTES);
            let bytes = self.store.get_range(&name.into(), start..end).await;
            bytes.map_err(self.failed("read", name))
        };

        let first = read_range(0).await?;
        let (mut opener, rest) = Opener::new(self.key.as_deref(), name, &first).map_err(bad)?;
        file.write_all(&opener.push(rest).map_err(bad)?)?;
        for start in (RANGE_BYTES..size).step_by(RANGE_BYTES as usize) {
            report(start as f64 / size as f64);
            let stored = read_range(start).await?;
            let content = opener.push(&stored).map_err(bad)?;
            file.write_all(&content)?;
        }
        Ok(file.write_all(&opener.finish().map_err(bad)?)?)
    }

    /// An object that is already gone is no error, because two leaders may expire at once.
    pub(super) async fn delete(&self, names: Vec<String>) -> Result<(), ArchiveError> {
        let paths = stream::iter(names).map(|name| Ok(name.into()));
        let mut outcomes = self.store.delete_stream(paths.boxed());
        while let Some(outcome) = outcomes.next().await {
            if !matches!(outcome, Err(object_store::Error::NotFound { .. })) {
                outcome.map_err(self.failed("delete objects in", ""))?;
            }
        }
        Ok(())
    }

    /// Deletes the rest of a run that has no bases and no segments any more.
    pub(super) async fn delete_run(&self, run: &RunName) -> Result<(), ArchiveError> {
        self.delete(vec![run.heartbeat(), run.start()]).await?;
        self.in_directory("delete", &run.text, ArchiveDirectory::remove_run)
            .await
    }

    /// Makes the error for an object that is missing or unusable. `problem` completes a sentence that
    /// begins with the object's name.
    pub(super) fn object_error(&self, name: &str, problem: impl ToString) -> ArchiveError {
        ArchiveError::Object {
            object: format!("{}/{name}", self.url),
            problem: problem.to_string(),
        }
    }

    fn request_error(&self, verb: &'static str, name: &str, reason: String) -> ArchiveError {
        let object = format!("{}/{name}", self.url);
        ArchiveError::Request {
            verb,
            object,
            reason,
        }
    }

    /// Explains the usual errors. The library reports those of a listing only as text.
    fn failed(
        &self,
        verb: &'static str,
        name: &str,
    ) -> impl Fn(object_store::Error) -> ArchiveError {
        move |error| {
            let text = text_of(&error);
            let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
            let advice = if has(&["NoSuchBucket", "ContainerNotFound"]) {
                "the bucket does not exist; create it, or correct the URL"
            } else if has(&[
                "InvalidAccessKeyId",
                "SignatureDoesNotMatch",
                "401 Unauthorized",
            ]) {
                "the credentials are wrong"
            } else if has(&["RequestTimeTooSkewed", "Request date header too old"]) {
                "the clock of this machine differs too much from the server's; correct it"
            } else if verb == "read" && has(&["403 Forbidden", "BlobArchived"]) {
                let causes = "it is in cold storage, or the credentials lack a permission";
                return self.object_error(name, format!("cannot be read: {causes} ({text})"));
            } else if has(&["403 Forbidden"]) {
                "the credentials are wrong, or lack a permission"
            } else if has(&[
                "/latest/api/token",
                "/computeMetadata/",
                "/metadata/identity/",
            ]) {
                "found no credentials; for S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            } else if verb == "read" && matches!(error, object_store::Error::NotFound { .. }) {
                return self.object_error(name, "is missing");
            } else {
                return self.request_error(verb, name, text);
            };
            self.request_error(verb, name, format!("{advice} ({text})"))
        }
    }
}

/// An object that is written in parts. If it is dropped unfinished, its parts are deleted. It cannot
/// continue after an error.
pub(super) struct Upload<'a> {
    bucket: &'a Bucket,
    name: String,
    /// Set for a directory.
    file: Option<ObjectFile>,
    /// Set for an object store.
    parts: Option<Box<dyn MultipartUpload>>,
}

impl Upload<'_> {
    pub(super) async fn put(&mut self, part: Vec<u8>) -> Result<(), ArchiveError> {
        if let Some(mut file) = self.file.take() {
            let append = move |dir: &ArchiveDirectory, _: &str| {
                dir.admit()?;
                file.append(&part)?;
                Ok(Some(file))
            };
            self.file = self
                .bucket
                .in_directory("write", &self.name, append)
                .await?;
            return Ok(());
        }
        let parts = self.parts.as_mut().expect("only the end takes them");
        let outcome = parts.put_part(part.into()).await;
        outcome.map_err(self.bucket.failed("write", &self.name))
    }

    pub(super) async fn finish(mut self) -> Result<(), ArchiveError> {
        if let Some(file) = self.file.take() {
            let complete = |dir: &ArchiveDirectory, _: &str| dir.complete(file);
            return self
                .bucket
                .in_directory("write", &self.name, complete)
                .await;
        }
        let parts = self.parts.as_mut().expect("only the end takes them");
        let outcome = parts.complete().await;
        outcome.map_err(self.bucket.failed("write", &self.name))?;
        self.parts = None;
        Ok(())
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        if let Some(file) = self.file.take() {
            tasks::spawn_blocking(move || drop(file));
        }
        if let Some(mut parts) = self.parts.take() {
            tasks::spawn_on(&runtime, async move {
                if let Err(error) = parts.abort().await {
                    tracing::debug!(%error, "cannot delete the parts of an unfinished base");
                }
            });
        }
    }
}

/// An error with its root cause, on one line. A server's response may have control characters.
fn text_of(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let root_cause = causes.last().map(ToString::to_string);
    let mut text = error.to_string();
    if let Some(cause) = root_cause
        && !text.contains(&cause)
    {
        text = format!("{text}: {cause}");
    }
    text.replace(char::is_control, " ")
}
