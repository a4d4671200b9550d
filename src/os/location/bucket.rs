//! A location in S3, Google Cloud Storage or Azure Blob Storage.

use std::error::Error as _;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectStore, ObjectStoreExt, Result, RetryConfig};
use url::Url;

use crate::actors::backup::{Listed, Location, Pending};
use crate::storage::encryption::object;

/// Callers set shorter timeouts, by the size of the object.
const TIMEOUT: &str = "1h";
const MAX_ERROR_CHARS: usize = 600;

pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    name: String,
}

/// Formats an error with its root cause, on one line.
pub fn describe(error: &Error) -> String {
    let mut text = error.to_string();
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last();
    if let Some(cause) = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    // The query of a URL may hold a signature.
    let words = text.split_whitespace().map(|word| match word.split_once('?') {
        Some((url, _)) if url.contains("://") => url,
        _ => word,
    });
    Vec::from_iter(words).join(" ").chars().take(MAX_ERROR_CHARS).collect()
}

impl Bucket {
    pub fn open(url: &Url, folder: &str) -> Result<Bucket> {
        let _ = crate::client::crypto().install_default();
        let option = |name| {
            url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
        };
        let (bucket, timeout) = (url.host_str().unwrap_or_default(), ClientConfigKey::Timeout);
        // The default retries for three minutes, which would hide an outage.
        let retry = RetryConfig { max_retries: 1, ..RetryConfig::default() };
        let store: Box<dyn ObjectStore> = match url.scheme() {
            "s3" => {
                let mut builder =
                    AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
                if let Some(endpoint) = option("endpoint") {
                    builder = builder
                        .with_allow_http(true)
                        .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
                }
                if let Some(region) = option("region") {
                    builder = builder.with_region(region);
                }
                Box::new(builder.with_config(AmazonS3ConfigKey::Client(timeout), TIMEOUT).build()?)
            }
            "gs" => {
                let builder = GoogleCloudStorageBuilder::from_env()
                    .with_bucket_name(bucket)
                    .with_retry(retry);
                Box::new(builder.with_config(GoogleConfigKey::Client(timeout), TIMEOUT).build()?)
            }
            _ => {
                let mut builder =
                    MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retry);
                if let Some(endpoint) = option("endpoint") {
                    builder = builder.with_allow_http(true).with_endpoint(endpoint);
                }
                Box::new(builder.with_config(AzureConfigKey::Client(timeout), TIMEOUT).build()?)
            }
        };
        let prefix = Path::from_iter(
            Path::from_url_path(url.path())?.parts().chain(Path::from(folder).parts()),
        );
        let name = format!("{}://{bucket}/{prefix}", url.scheme());
        Ok(Bucket { store: Arc::new(PrefixStore::new(store, prefix)), name })
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

fn spawn<T: Send + 'static>(
    request: impl Future<Output = Result<T>> + Send + 'static,
) -> Pending<T> {
    super::spawn(request.map_err(|error| describe(&error)))
}

impl Location for Bucket {
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        let (store, path) = (self.store.clone(), Path::from(name));
        spawn(async move { store.put(&path, bytes.into()).await.map(drop) })
    }

    fn get(&self, name: &str) -> Pending<Option<Bytes>> {
        let (store, path) = (self.store.clone(), Path::from(name));
        super::join(spawn(async move {
            match store.get(&path).await {
                Err(Error::NotFound { .. }) => Ok(None),
                // No writer makes such an object, and an empty one is reported as corrupt too.
                Ok(found) if found.meta.size > object::MAX_BYTES as u64 => Ok(Some(Vec::new())),
                found => found?.into_stream().try_collect().await.map(Some),
            }
        }))
    }

    fn folders(&self) -> Pending<Vec<String>> {
        let store = self.store.clone();
        spawn(async move {
            Ok(store
                .list_with_delimiter(None)
                .await?
                .common_prefixes
                .into_iter()
                .map(String::from)
                .collect())
        })
    }

    fn list(&self, folder: &str, after: Option<&str>) -> Pending<Vec<Listed>> {
        let objects = match after {
            Some(after) => self.store.list_with_offset(Some(&folder.into()), &after.into()),
            None => self.store.list(Some(&folder.into())),
        };
        spawn(
            objects.map_ok(|it| Listed { name: it.location.into(), bytes: it.size }).try_collect(),
        )
    }

    fn delete(&self, names: &[String]) -> Pending<()> {
        let paths = Vec::from_iter(names.iter().map(|name| Ok(Path::from(name.as_str()))));
        let results =
            self.store.delete_stream(stream::iter(paths).boxed()).map(|result| match result {
                Err(Error::NotFound { .. }) => Ok(()),
                result => result.map(drop),
            });
        spawn(results.try_collect())
    }
}
