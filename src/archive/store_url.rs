//! Turns an archive's URL, and the variables of its cloud, into an object store.
//!
//! The library panics on a name or a credential that does not fit into a request, so they are
//! checked here.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, RetryConfig};

const URL_FORMS: &str = "use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or \
    file:///DIRECTORY; another S3 server goes into AWS_ENDPOINT_URL";

pub(super) struct ConnectedStore {
    pub(super) store: Arc<dyn ObjectStore>,
    /// The store's path, if it is a local directory.
    pub(super) directory: Option<PathBuf>,
}

/// Makes the store for `url`. It retries a failed request for up to `retry_timeout`, or three times
/// if that is `None`.
pub(super) fn connect(
    url: &str,
    retry_timeout: Option<Duration>,
) -> Result<ConnectedStore, Box<dyn Error>> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let retry = RetryConfig {
        max_retries: retry_timeout.map_or(3, |_| u32::MAX as usize),
        retry_timeout: retry_timeout.unwrap_or(Duration::from_secs(10)),
        backoff: BackoffConfig {
            max_backoff: Duration::from_secs(3),
            ..BackoffConfig::default()
        },
    };

    let is_bucket = is_name(name) && !rest.contains('?');
    let store: Box<dyn ObjectStore> = match &*scheme.to_ascii_lowercase() {
        "" if name == "~" => return Err("the shell has not expanded the ~; use $HOME".into()),
        "" if !url.is_empty() && !name.ends_with(':') => return directory(rest),
        "file" if rest.starts_with('/') => return directory(rest),
        "s3" if is_bucket => Box::new(s3(name, retry)?),
        "gs" if is_bucket => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(name);
            Box::new(builder.with_retry(retry).build()?)
        }
        "az" if is_bucket => Box::new(azure(name, retry)?),
        _ => return Err(URL_FORMS.into()),
    };
    let store = PrefixStore::new(store, ObjectPath::parse(prefix)?);
    Ok(ConnectedStore {
        store: Arc::new(store),
        directory: None,
    })
}

/// Whether this can be the name of a bucket or a region.
fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    !text.is_empty() && text.chars().all(is_allowed)
}

fn s3(bucket: &str, retry: RetryConfig) -> Result<AmazonS3, Box<dyn Error>> {
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    for (key, rule) in [
        (AmazonS3ConfigKey::AccessKeyId, SECRET),
        (AmazonS3ConfigKey::SecretAccessKey, SECRET),
        (AmazonS3ConfigKey::Token, SECRET),
        (AmazonS3ConfigKey::Region, REGION),
        (AmazonS3ConfigKey::DefaultRegion, REGION),
        (AmazonS3ConfigKey::Endpoint, ENDPOINT),
        (AmazonS3ConfigKey::S3Endpoint, ENDPOINT),
    ] {
        if let Some(value) = builder.get_config_value(&key) {
            builder = builder.with_config(key, rule.check(key.as_ref(), &value)?);
        }
    }
    let endpoint = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
    let endpoint = endpoint.or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
    let is_http = endpoint.is_some_and(|url| url.starts_with("http://"));
    let key = builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId);
    // Without a key, the credentials may still come over TLS.
    if is_http && key.is_some() {
        builder = builder.with_config(AmazonS3ConfigKey::Client(WITHOUT_ROOTS), "true");
    }
    Ok(builder.with_allow_http(is_http).with_retry(retry).build()?)
}

fn azure(container: &str, retry: RetryConfig) -> Result<MicrosoftAzure, Box<dyn Error>> {
    let mut builder = MicrosoftAzureBuilder::from_env().with_container_name(container);
    for (key, rule) in [
        (AzureConfigKey::AccessKey, SECRET),
        (AzureConfigKey::AccountName, NAME),
        (AzureConfigKey::AuthorityHost, ENDPOINT),
        (AzureConfigKey::AuthorityId, NAME),
        (AzureConfigKey::ClientId, SECRET),
        (AzureConfigKey::ClientSecret, SECRET),
        (AzureConfigKey::Endpoint, ENDPOINT),
        (AzureConfigKey::SasKey, SECRET),
        (AzureConfigKey::Token, SECRET),
    ] {
        if let Some(value) = builder.get_config_value(&key) {
            builder = builder.with_config(key, rule.check(key.as_ref(), &value)?);
        }
    }
    let has_key = [AzureConfigKey::AccessKey, AzureConfigKey::SasKey]
        .iter()
        .any(|key| builder.get_config_value(key).is_some());
    let endpoint = builder.get_config_value(&AzureConfigKey::Endpoint);
    if endpoint.is_some_and(|url| url.starts_with("http://")) {
        builder = builder.with_allow_http(true);
        builder = builder.with_config(AzureConfigKey::Client(WITHOUT_ROOTS), has_key.to_string());
    }
    Ok(builder.with_retry(retry).build()?)
}

/// Lets the HTTP client start on a machine that has no root certificates.
const WITHOUT_ROOTS: ClientConfigKey = ClientConfigKey::NoSystemCertificates;

/// What the value of a cloud's variable must be.
struct VariableRule {
    text: &'static str,
    holds: fn(&str) -> bool,
    is_secret: bool,
}

const NAME: VariableRule = VariableRule {
    text: "a name of letters and digits",
    holds: |value| value.is_empty() || is_name(value),
    is_secret: false,
};
const REGION: VariableRule = VariableRule {
    text: "a region such as eu-west-1",
    ..NAME
};
const ENDPOINT: VariableRule = VariableRule {
    text: "a URL such as https://HOST:PORT",
    holds: is_url,
    is_secret: false,
};
const SECRET: VariableRule = VariableRule {
    text: "one line of text",
    holds: |value| !value.contains(char::is_control),
    is_secret: true,
};

impl VariableRule {
    /// Returns the trimmed value, because a Kubernetes secret often ends with a newline.
    fn check<'a>(&self, key: &str, value: &'a str) -> Result<&'a str, String> {
        let value = value.trim();
        if (self.holds)(value) {
            return Ok(value);
        }
        let (cloud, name) = key.split_once('_').unwrap_or_default();
        let cloud = cloud.to_uppercase();
        let name = name.replace('_', " ");
        let rule = self.text;
        let may_have_secret = self.is_secret || value.contains(['@', '?']);
        let shown = if may_have_secret {
            String::new()
        } else {
            format!(", but is {value:?}")
        };
        Err(format!(
            "the {name} in the {cloud}_ variables must be {rule}{shown}"
        ))
    }
}

fn is_url(endpoint: &str) -> bool {
    let uri = endpoint.parse::<http::Uri>();
    uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
}

fn directory(path: &str) -> Result<ConnectedStore, Box<dyn Error>> {
    // Only a path that exists can have its `..` and its links resolved.
    let path = std::fs::canonicalize(path).or_else(|_| resolved(Path::new(path)))?;
    let files = LocalFileSystem::new();
    let store = PrefixStore::new(files, ObjectPath::from_absolute_path(&path)?);
    Ok(ConnectedStore {
        store: Arc::new(store),
        directory: Some(path),
    })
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
