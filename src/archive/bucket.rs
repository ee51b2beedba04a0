//! The place of an archive: a directory, or a prefix in S3, Google Cloud Storage or Azure.
//!
//! Objects are encrypted and decrypted here. A failed request is repeated only briefly, unless the
//! bucket is [patient](Bucket::patient).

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
use super::store_url::connect;

/// A base is downloaded in ranges of this size, so that no request runs into its timeout.
const RANGE_BYTES: u64 = 6 << 20;

type Listing<'a, T> = BoxStream<'a, Result<T, ArchiveError>>;

/// Cheap to clone.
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
        let (store, directory) = connect(url, None).map_err(|error| {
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

    /// The same place, for work that is too long to begin again. A request that times out, or that
    /// the server cannot serve now, is repeated until `limit`.
    pub(super) fn patient(&self, limit: Duration) -> Result<Bucket, ArchiveError> {
        let mut bucket = self.clone();
        if self.directory.is_none() {
            let connected = connect(&self.url, Some(limit));
            (bucket.store, _) =
                connected.map_err(|error| ArchiveError::Settings(text_of(&*error)))?;
        }
        Ok(bucket)
    }

    pub(super) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Call this before the first write.
    pub(super) async fn prepare(&self, member_dirs: &[PathBuf]) -> Result<(), ArchiveError> {
        let member_dirs = member_dirs.to_vec();
        self.in_directory("use", "", move |it, _| it.prepare(&member_dirs))
            .await
    }

    /// A listing takes a missing directory for an empty one.
    pub(super) async fn check_present(&self) -> Result<(), ArchiveError> {
        self.in_directory("read", "", |it, _| it.check_present())
            .await
    }

    /// Does nothing in an object store. `work` gets `name`.
    async fn in_directory<T: Default + Send + 'static>(
        &self,
        verb: &'static str,
        name: &str,
        work: impl FnOnce(&ArchiveDirectory, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let (Some(directory), object) = (self.directory.clone(), name.to_owned()) else {
            return Ok(T::default());
        };
        let outcome = tokio::task::spawn_blocking(move || work(&directory, &object)).await?;
        outcome.map_err(|error| self.refused(verb, name, error.to_string()))
    }

    /// The runs, oldest first. Other folders are ignored.
    pub(super) async fn runs(&self) -> Result<Vec<RunName>, ArchiveError> {
        let listed = self.store.list_with_delimiter(None).await;
        let folders = listed.map_err(self.failed("list", ""))?.common_prefixes;
        let mut runs = Vec::from_iter(folders.iter().filter_map(|it| RunName::parse(it.as_ref())));
        runs.sort();
        Ok(runs)
    }

    /// The objects below `folder` that sort after `offset`, in any order. Their times are from the
    /// bucket's clock.
    pub(super) fn list(&self, folder: String, offset: Option<&str>) -> Listing<'_, ObjectMeta> {
        let path = folder.as_str().into();
        let objects = match offset {
            Some(offset) => self.store.list_with_offset(Some(&path), &offset.into()),
            None => self.store.list(Some(&path)),
        };
        let failed = move |error| self.failed("list", &folder)(error);
        objects.map_err(failed).boxed()
    }

    /// The run's segments that end at entry `index` or later, in any order.
    pub(super) fn list_segments(&self, run: &RunName, index: u64) -> Listing<'_, SegmentName> {
        self.list(run.log(), Some(&run.segments_from(index)))
            .try_filter_map(|it| future::ok(SegmentName::parse(it.location.as_ref(), it.size)))
            .boxed()
    }

    /// The size of each object that exists. The names must be sorted, and in one folder.
    pub(super) async fn sizes(&self, names: Vec<String>) -> Result<Vec<Option<u64>>, ArchiveError> {
        let Some(first) = names.first().cloned() else {
            return Ok(Vec::new());
        };
        let (folder, _) = first.rsplit_once('/').unwrap_or_default();
        // The listing of a directory cannot begin in the middle.
        if self.directory.is_some() {
            let sizes = move |it: &ArchiveDirectory, _: &str| {
                names.iter().map(|name| it.size_of(name)).collect()
            };
            return self.in_directory("list", folder, sizes).await;
        }
        let listing = self.list(folder.to_owned(), Some(&first[..first.len() - 1]));
        let sizes = listing.map_ok(|it| (String::from(it.location), it.size));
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
        self.admit(name).await?;
        let outcome = self.store.put(&name.into(), stored.into()).await;
        outcome.map(drop).map_err(self.failed("write", name))
    }

    pub(super) async fn begin_upload(&self, name: String) -> Result<Upload<'_>, ArchiveError> {
        self.admit(&name).await?;
        let parts = self.store.put_multipart(&name.as_str().into()).await;
        Ok(Upload {
            parts: Some(parts.map_err(self.failed("write", &name))?),
            bucket: self,
            name,
        })
    }

    async fn admit(&self, name: &str) -> Result<(), ArchiveError> {
        self.in_directory("write", name, ArchiveDirectory::admit)
            .await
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
        decode().map_err(|problem: String| self.bad(name, problem))
    }

    pub(super) async fn get_stored(&self, name: &str) -> Result<Bytes, ArchiveError> {
        let stored = async { self.store.get(&name.into()).await?.bytes().await };
        stored.await.map_err(self.failed("read", name))
    }

    /// Writes the content of an object of `size` bytes to `file`. `report` gets the part done.
    pub(super) async fn download(
        &self,
        name: &str,
        size: u64,
        file: &mut impl Write,
        mut report: impl FnMut(f64),
    ) -> Result<(), ArchiveError> {
        let bad = |problem| self.bad(name, problem);
        let range = async |start: u64| match start < size {
            true => {
                let (path, end) = (name.into(), size.min(start + RANGE_BYTES));
                let bytes = self.store.get_range(&path, start..end).await;
                bytes.map_err(self.failed("read", name))
            }
            false => Ok(Bytes::new()),
        };
        let first = range(0).await?;
        let (mut opener, rest) = Opener::new(self.key.as_deref(), name, &first).map_err(bad)?;
        file.write_all(&opener.push(rest).map_err(bad)?)?;
        for start in (RANGE_BYTES..size).step_by(RANGE_BYTES as usize) {
            report(start as f64 / size as f64);
            file.write_all(&opener.push(&range(start).await?).map_err(bad)?)?;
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

    pub(super) fn bad(&self, name: &str, problem: impl ToString) -> ArchiveError {
        ArchiveError::Object {
            object: format!("{}/{name}", self.url),
            problem: problem.to_string(),
        }
    }

    fn refused(&self, verb: &'static str, name: &str, reason: String) -> ArchiveError {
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
                return self.bad(name, format!("cannot be read: {causes} ({text})"));
            } else if has(&["403 Forbidden"]) {
                "the credentials are wrong, or lack a permission"
            } else if has(&[
                "/latest/api/token",
                "/computeMetadata/",
                "/metadata/identity/",
            ]) {
                "found no credentials; for S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            } else if verb == "read" && matches!(error, object_store::Error::NotFound { .. }) {
                return self.bad(name, "is missing");
            } else {
                return self.refused(verb, name, text);
            };
            self.refused(verb, name, format!("{advice} ({text})"))
        }
    }
}

/// An object that is written in parts. If it is dropped unfinished, its parts are deleted.
pub(super) struct Upload<'a> {
    bucket: &'a Bucket,
    name: String,
    parts: Option<Box<dyn MultipartUpload>>,
}

impl Upload<'_> {
    pub(super) async fn put(&mut self, part: Vec<u8>) -> Result<(), ArchiveError> {
        self.bucket.admit(&self.name).await?;
        let parts = self.parts.as_mut().expect("only the end takes them");
        let outcome = parts.put_part(part.into()).await;
        outcome.map_err(self.bucket.failed("write", &self.name))
    }

    pub(super) async fn finish(mut self) -> Result<(), ArchiveError> {
        let parts = self.parts.as_mut().expect("only the end takes them");
        let outcome = parts.complete().await;
        outcome.map_err(self.bucket.failed("write", &self.name))?;
        self.parts = None;
        Ok(())
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if let (Some(mut parts), Ok(runtime)) =
            (self.parts.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move {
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
    let (mut text, cause) = (error.to_string(), causes.last().map(ToString::to_string));
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    text.replace(char::is_control, " ")
}
