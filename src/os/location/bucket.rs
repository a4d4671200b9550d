//! A location in S3, Google Cloud Storage or Azure Blob Storage.

use std::error::Error as _;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::{DnsFuture, DnsResolver, HttpClient, HttpConnector, ReqwestConnector};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    Certificate, ClientConfigKey, ClientOptions, Error, ObjectStore, ObjectStoreExt, Result,
    RetryConfig,
};
use rand::seq::SliceRandom;
use url::Url;

use super::fallback::Feature;
use super::with_text_error;
use crate::client::resolver::Resolver;
use crate::os::tls::read_certificates;
use crate::progress::Progress;
use conure_node::actors::backup::{
    Listed, Listing, Location, LocationError, Page, Pending, Request,
};
use conure_storage::storage::encryption::object;

/// Callers set shorter timeouts, by the size of the object.
const TIMEOUT: &str = "1h";
const MAX_ERROR_CHARS: usize = 600;

#[derive(derive_more::Display)]
#[display("{name}")]
pub(crate) struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// The same store without its prefix.
    pages: Arc<dyn PaginatedListStore>,
    /// Empty, or ends with a slash.
    prefix: String,
    name: String,
    /// The same store without the optional features of S3. Other providers have no such variant.
    basic: Option<Arc<dyn ObjectStore>>,
    checksums: Feature,
    bulk_deletes: Feature,
    list_offsets: Feature,
}

/// The factory of HTTP clients, which use this process's resolver.
#[derive(Debug, Default)]
struct Connector {
    /// Certificates that are trusted in addition to the system's.
    ca_bundle: Vec<Certificate>,
}

impl Connector {
    fn for_s3() -> Result<Connector> {
        let path = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty());
        let certificates = path.map_or(Ok(Vec::new()), |path| read_certificates(path.as_ref()));
        let certificates = certificates.map_err(|why| Error::Generic {
            store: "S3",
            source: format!("AWS_CA_BUNDLE: {why}").into(),
        })?;
        certificates
            .iter()
            .map(|der| Certificate::from_der(der))
            .collect::<Result<_>>()
            .map(|ca_bundle| Connector { ca_bundle })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let options = options.clone().with_dns_resolver(Arc::new(ShufflingResolver));
        let trusted = self.ca_bundle.iter().cloned();
        ReqwestConnector::default()
            .connect(&trusted.fold(options, ClientOptions::with_root_certificate))
    }
}

/// A resolver that spreads the connections over the addresses of a provider, as the library's own does.
#[derive(Debug)]
struct ShufflingResolver;

impl DnsResolver for ShufflingResolver {
    fn resolve(&self, host: &str) -> DnsFuture {
        let host = host.to_owned();
        Box::pin(async move {
            let mut addresses = Resolver::system().resolve(&host, 0).await?;
            addresses.shuffle(&mut rand::rng());
            Ok(addresses.iter().map(|address| address.ip()).collect())
        })
    }
}

trait Store: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Store for T {}

/// Classifies an error by its HTTP status, which the library exposes only as text.
fn classify(error: Error) -> LocationError {
    let (full, text) = (error.to_string(), describe(&error));
    match full.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok())
    {
        None => LocationError::Unreachable(text),
        Some(500) => LocationError::Transient(text),
        Some(408 | 429 | 502..) => LocationError::Throttled(text),
        // S3 reports these with status 400.
        Some(_) if full.contains("Throttl") || full.contains("RequestTimeout") => {
            LocationError::Throttled(text)
        }
        Some(_) => LocationError::Permanent(text),
    }
}

/// Formats an error with its root cause, on one line.
pub(crate) fn describe(error: &Error) -> String {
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
    pub(crate) fn open(url: &Url, folder: &str) -> Result<Bucket> {
        let _ = crate::client::crypto().install_default();
        let option = |name| {
            url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
        };
        let (bucket, timeout) = (url.host_str().unwrap_or_default(), ClientConfigKey::Timeout);
        // The default retries for three minutes, which would hide an outage.
        let retry = RetryConfig { max_retries: 1, ..RetryConfig::default() };
        let mut basic = None;
        let store: Arc<dyn Store> = match url.scheme() {
            "s3" => {
                let mut builder = AmazonS3Builder::from_env()
                    .with_bucket_name(bucket)
                    .with_retry(retry)
                    .with_config(AmazonS3ConfigKey::Client(timeout), TIMEOUT)
                    .with_http_connector(Connector::for_s3()?);
                if let Some(endpoint) = option("endpoint") {
                    builder = builder
                        .with_allow_http(true)
                        .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
                }
                if let Some(region) = option("region") {
                    builder = builder.with_region(region);
                }
                basic = Some(builder.clone().with_disable_bulk_delete(true).build()?);
                // Object Lock requires a checksum. The signature needs this one anyway.
                if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none()
                    && !std::env::var("AWS_REQUEST_CHECKSUM_CALCULATION")
                        .is_ok_and(|it| it.eq_ignore_ascii_case("when_required"))
                {
                    builder = builder.with_checksum_algorithm(Checksum::SHA256);
                }
                Arc::new(builder.build()?)
            }
            "gs" => {
                let builder = GoogleCloudStorageBuilder::from_env()
                    .with_http_connector(Connector::default())
                    .with_bucket_name(bucket)
                    .with_retry(retry);
                Arc::new(builder.with_config(GoogleConfigKey::Client(timeout), TIMEOUT).build()?)
            }
            _ => {
                let mut builder = MicrosoftAzureBuilder::from_env()
                    .with_http_connector(Connector::default())
                    .with_container_name(bucket)
                    .with_retry(retry);
                if let Some(endpoint) = option("endpoint") {
                    builder = builder.with_allow_http(true).with_endpoint(endpoint);
                }
                Arc::new(builder.with_config(AzureConfigKey::Client(timeout), TIMEOUT).build()?)
            }
        };
        let prefix = Path::from_iter(
            Path::from_url_path(url.path())?.parts().chain(Path::from(folder).parts()),
        );
        let name = format!("{}://{bucket}/{prefix}", url.scheme());
        Ok(Bucket {
            pages: store.clone(),
            prefix: prefix.parts().map(|part| format!("{}/", part.as_ref())).collect(),
            basic: basic.map(|basic| Arc::new(PrefixStore::new(basic, prefix.clone())) as _),
            store: Arc::new(PrefixStore::new(store as Arc<dyn ObjectStore>, prefix)),
            name,
            checksums: Feature::new("checksum headers"),
            bulk_deletes: Feature::new("bulk deletes"),
            list_offsets: Feature::new("listings that start in the middle of a folder"),
        })
    }
}

async fn put(store: Arc<dyn ObjectStore>, path: Path, bytes: Bytes) -> Result<(), LocationError> {
    store.put(&path, bytes.into()).await.map(drop).map_err(classify)
}

/// Deletes objects. A bulk request to S3 reports no missing objects, so there 404 means that it is unsupported.
async fn delete(
    store: Arc<dyn ObjectStore>,
    names: Vec<String>,
    is_s3_bulk: bool,
) -> Result<(), LocationError> {
    let paths = stream::iter(names).map(|name| Ok(Path::from(name)));
    let results = store.delete_stream(paths.boxed()).map(|result| match result {
        Err(Error::NotFound { .. }) if !is_s3_bulk => Ok(()),
        result => result.map(drop),
    });
    results.try_collect().await.map_err(classify)
}

/// Names the variables that prevent the fallback, if the provider objects to a checksum or to its absence.
fn with_checksum_remedy(error: LocationError) -> String {
    match error {
        LocationError::Permanent(reason) if reason.to_lowercase().contains("checksum") => format!(
            "{reason}; unset AWS_CHECKSUM_ALGORITHM and AWS_REQUEST_CHECKSUM_CALCULATION, so that the node can choose \
             whether to send checksums"
        ),
        error => error.to_string(),
    }
}

impl Location for Bucket {
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        let (store, path) = (self.store.clone(), Path::from(name));
        let Some(basic) = self.basic.clone() else {
            return with_text_error(super::spawn(put(store, path, bytes)));
        };
        // An upload is safe without the header: the signature covers the body, and each object has its own checksum.
        let request = self.checksums.clone().send(move |has_checksum| {
            put(if has_checksum { &store } else { &basic }.clone(), path.clone(), bytes.clone())
        });
        Box::pin(super::spawn(request).map_err(with_checksum_remedy))
    }

    fn download(&self, name: &str, progress: Progress) -> Request<Option<Bytes>> {
        let (store, path) = (self.store.clone(), Path::from(name));
        let request = async move {
            match store.get(&path).await {
                Err(Error::NotFound { .. }) => Ok(None),
                // No writer makes such an object, and an empty one is reported as corrupt too.
                Ok(found) if found.meta.size > object::MAX_BYTES as u64 => Ok(Some(Vec::new())),
                found => {
                    let chunks = found?.into_stream().inspect(|_| progress.note());
                    chunks.try_collect().await.map(Some)
                }
            }
        };
        super::join(super::spawn(request.map_err(classify)))
    }

    fn page(&self, listing: &Listing) -> Request<Page> {
        let (pages, prefix) = (self.pages.clone(), self.prefix.clone());
        let folder = if listing.folder.is_empty() {
            prefix.clone()
        } else {
            format!("{prefix}{}/", listing.folder)
        };
        let options = PaginatedListOptions {
            offset: listing.after.as_ref().map(|after| format!("{prefix}{after}")),
            delimiter: listing.only_folders.then_some("/".into()),
            page_token: listing.token.clone(),
            ..PaginatedListOptions::default()
        };
        let list_offsets = self.list_offsets.clone();
        super::spawn(async move {
            let list = |has_offset: bool| {
                let offset = options.offset.clone().filter(|_| has_offset);
                let options = PaginatedListOptions { offset, ..options.clone() };
                pages
                    .list_paginated(Some(&*folder).filter(|it| !it.is_empty()), options)
                    .map_err(classify)
            };
            // The offset only saves requests, since the caller filters the names too.
            let page = match options.offset {
                Some(_) => list_offsets.send(list).await?,
                None => list(false).await?,
            };
            let objects = page.result.objects.iter().filter_map(|it| {
                Some(Listed {
                    name: it.location.as_ref().strip_prefix(&prefix)?.into(),
                    bytes: it.size,
                })
            });
            let folders =
                page.result.common_prefixes.iter().filter_map(|it| it.filename().map(String::from));
            Ok(Page {
                objects: objects.collect(),
                folders: folders.collect(),
                next_token: page.page_token,
            })
        })
    }

    fn delete(&self, names: &[String]) -> Pending<()> {
        let (store, names) = (self.store.clone(), names.to_vec());
        let Some(basic) = self.basic.clone() else {
            return with_text_error(super::spawn(delete(store, names, false)));
        };
        with_text_error(super::spawn(self.bulk_deletes.clone().send(move |is_bulk| {
            delete(if is_bulk { &store } else { &basic }.clone(), names.clone(), is_bulk)
        })))
    }
}
