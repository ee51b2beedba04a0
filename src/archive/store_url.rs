//! Turns an archive's URL, and the variables of its cloud, into an object store.
//!
//! The library panics on a name or a credential that does not fit into a request, so they are
//! checked here.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};

const URL_FORMS: &str = "use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or \
    file:///DIRECTORY; another S3 server goes into AWS_ENDPOINT_URL";

/// The store, and its directory if it is one.
type Connection = (Arc<dyn ObjectStore>, Option<PathBuf>);

pub(super) fn connect(url: &str) -> Result<Connection, Box<dyn Error>> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let retry = RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    };
    let is_name = is_name(name) && !rest.contains('?');
    let store: Box<dyn ObjectStore> = match &*scheme.to_ascii_lowercase() {
        "" if name == "~" => return Err("the shell has not expanded the ~; use $HOME".into()),
        "" if !url.is_empty() && !name.ends_with(':') => return directory(rest),
        "file" if rest.starts_with('/') => return directory(rest),
        "s3" if is_name => Box::new(s3(name, retry)?),
        "gs" if is_name => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(name);
            Box::new(builder.with_retry(retry).build()?)
        }
        "az" if is_name => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(name);
            Box::new(builder.with_retry(retry).build()?)
        }
        _ => return Err(URL_FORMS.into()),
    };
    Ok((
        Arc::new(PrefixStore::new(store, ObjectPath::parse(prefix)?)),
        None,
    ))
}

/// Whether this can be the name of a bucket or a region.
fn is_name(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    !text.is_empty() && text.chars().all(is_allowed)
}

fn s3(bucket: &str, retry: RetryConfig) -> Result<AmazonS3, Box<dyn Error>> {
    use AmazonS3ConfigKey::{
        AccessKeyId, DefaultRegion, Endpoint, Region, S3Endpoint, SecretAccessKey, Token,
    };
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    for key in [
        AccessKeyId,
        SecretAccessKey,
        Token,
        Region,
        DefaultRegion,
        Endpoint,
        S3Endpoint,
    ] {
        let Some(value) = builder.get_config_value(&key) else {
            continue;
        };
        // A Kubernetes secret often ends with a newline.
        let value = value.trim();
        let (is_valid, rule) = match key {
            Region | DefaultRegion => (
                value.is_empty() || is_name(value),
                "a region such as eu-west-1",
            ),
            Endpoint | S3Endpoint => (is_url(value), "a URL such as https://HOST:PORT"),
            _ => (!value.contains(char::is_control), "one line of text"),
        };
        if !is_valid {
            let name = key.as_ref().trim_start_matches("aws_").replace('_', " ");
            let is_secret = matches!(key, AccessKeyId | SecretAccessKey | Token);
            let shown = match is_secret || value.contains(['@', '?']) {
                true => String::new(),
                false => format!(", but is {value:?}"),
            };
            return Err(format!("the {name} in the AWS_ variables must be {rule}{shown}").into());
        }
        builder = builder.with_config(key, value);
    }
    let endpoint = builder.get_config_value(&S3Endpoint);
    let endpoint = endpoint.or_else(|| builder.get_config_value(&Endpoint));
    let is_plain = endpoint.is_some_and(|it| it.starts_with("http://"));
    Ok(builder
        .with_allow_http(is_plain)
        .with_retry(retry)
        .build()?)
}

fn is_url(endpoint: &str) -> bool {
    let uri = endpoint.parse::<http::Uri>();
    uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
}

fn directory(path: &str) -> Result<Connection, Box<dyn Error>> {
    // Only a path that exists can have its `..` and its links resolved.
    let path = std::fs::canonicalize(path).or_else(|_| resolved(Path::new(path)))?;
    let files = LocalFileSystem::new()
        .with_fsync(true)
        .with_automatic_cleanup(true);
    let store = PrefixStore::new(files, ObjectPath::from_absolute_path(&path)?);
    Ok((Arc::new(store), Some(path)))
}

/// An absolute form of a path that does not exist yet.
fn resolved(path: &Path) -> std::io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        resolved.push(component);
        resolved = std::fs::canonicalize(&resolved).unwrap_or(resolved);
    }
    Ok(resolved)
}
