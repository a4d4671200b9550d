//! Former names of released methods. Clippy reports a call from inside the workspace.
#![cfg_attr(clippy, deprecated = "call the method to which this one forwards")]

use std::time::Duration;

use bytes::Bytes;

use crate::api::item::Item;
use crate::api::write::Written;
use crate::types::Condition;
use crate::{
    Client, ClientError, Credentials, Keys, Leadership, Lock, Observation, RecipeError, Records,
    Samples, Watch,
};

#[doc(hidden)]
impl Client {
    pub fn signed_in(self, credentials: &Credentials) -> Client {
        self.with_credentials(credentials)
    }

    pub fn signed_out(self) -> Client {
        self.without_credentials()
    }

    pub async fn campaign_unless(
        &self,
        name: &[u8],
        value: impl Into<Bytes>,
        ttl: Duration,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<Leadership>, RecipeError> {
        self.campaign_with_cancel(name, value, ttl, cancel).await
    }

    pub async fn put_for(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        ttl: Duration,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        self.put_with_ttl(key, value, ttl, condition).await
    }

    pub async fn lock_unless(
        &self,
        name: &[u8],
        ttl: Duration,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<Lock>, RecipeError> {
        self.lock_with_cancel(name, ttl, cancel).await
    }

    pub async fn look_at(
        &self,
        server: &str,
        timeout: Duration,
    ) -> Result<Observation, ClientError> {
        self.observe_node(server, timeout).await
    }
}

#[doc(hidden)]
impl Samples {
    pub fn of<'a>(&'a self, metric: &'a str) -> impl Iterator<Item = (Vec<&'a str>, f64)> {
        self.series(metric)
    }
}

#[doc(hidden)]
impl Records {
    pub fn item_of_line(&mut self) -> Result<Option<Item>, ClientError> {
        self.parse_last_line()
    }
}

#[doc(hidden)]
impl Watch {
    pub fn of(keys: Keys) -> Watch {
        Self::new(keys)
    }
}
